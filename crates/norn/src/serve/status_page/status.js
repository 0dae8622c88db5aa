// Keeps the page current. Unlike a reload, this keeps the text in the filter, and the last figures of a node that has gone.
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
    // The reader may be about to copy a name.
    const isSelected = !getSelection().isCollapsed && part.contains(getSelection().anchorNode);
    if (!isSelected) part.replaceChildren(...page.getElementById(part.id).childNodes);
  }
  if (focused) document.getElementById(focused)?.focus({ preventScroll: true });
  document.title = page.title;
  updatedAt = new Date();
}

function showStale(isStale) {
  const banner = document.getElementById("stale");
  banner.textContent = `The node does not answer. This is its state at ${updatedAt.toLocaleString()}.`;
  banner.hidden = !isStale;
  document.body.classList.toggle("stale", isStale);
  if (isStale) document.title = "Norn: no answer";
}

async function keepCurrent() {
  if (!document.hidden) showStale(await update().then(() => false, () => true));
  setTimeout(keepCurrent, INTERVAL_MS);
}

setTimeout(keepCurrent, INTERVAL_MS);
