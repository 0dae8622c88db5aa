// Refreshes the page periodically. Unlike a reload, this keeps the filter text, and the last values if the node stops responding.
"use strict";

const INTERVAL_MS = 3000;
const TIMEOUT_MS = 15000;
let updatedAt = new Date();

async function update() {
  const response = await fetch(location.origin + location.pathname + location.search, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (!response.ok) throw new Error(response.statusText);
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const focused = document.activeElement.id;
  for (const part of document.querySelectorAll("[data-live]")) {
    // Skip a section with selected text, which the user may be about to copy.
    const isSelected = !getSelection().isCollapsed && part.contains(getSelection().anchorNode);
    if (!isSelected) part.replaceChildren(...page.getElementById(part.id).childNodes);
  }
  if (focused) document.getElementById(focused)?.focus({ preventScroll: true });
  document.title = page.title;
  updatedAt = new Date();
}

function showStale(isStale) {
  const banner = document.getElementById("stale");
  banner.textContent = `The node is not responding. Showing its state as of ${updatedAt.toLocaleString()}.`;
  banner.hidden = !isStale;
  document.body.classList.toggle("stale", isStale);
  if (isStale) document.title = "Norn: not responding";
}

async function keepCurrent() {
  if (!document.hidden) showStale(await update().then(() => false, () => true));
  setTimeout(keepCurrent, INTERVAL_MS);
}

setTimeout(keepCurrent, INTERVAL_MS);
