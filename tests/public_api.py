#!/usr/bin/env python3
"""Checks that a library has exactly the public items of its release, and those that a list adds.

Reads rustdoc's JSON, with private and hidden items. Compares the paths of items, but neither their types nor trait implementations.
"""

import argparse
import json
import sys
from pathlib import Path

HIDDEN = {"other": "#[doc(hidden)]"}


def is_offered(item):
    # Variants, their fields and the items of a trait have the visibility "default".
    return item["visibility"] in ("public", "default") and HIDDEN not in item["attrs"]


def field_ids(kind):
    """The fields of a struct or a variant."""
    if isinstance(kind, str):
        return []
    [fields] = kind.values()
    return fields if isinstance(fields, list) else fields["fields"]


class Library:
    """The JSON that rustdoc has written for one crate."""

    def __init__(self, path):
        described = json.loads(path.read_text())
        self.items = {item["id"]: item for item in described["index"].values() if item["crate_id"] == 0}
        self.root = self.items[described["root"]]

    def members(self, item):
        """The items whose paths begin with that of `item`."""
        [(kind, inner)] = item["inner"].items()
        ids = []
        if kind in ("module", "trait"):
            ids += inner["items"]
        if kind in ("struct", "variant"):
            ids += field_ids(inner["kind"])
        if kind == "union":
            ids += inner["fields"]
        if kind == "enum":
            ids += inner["variants"]
        if kind in ("struct", "union", "enum"):
            for block in (self.items[id] for id in inner["impls"] if id in self.items):
                if block["inner"]["impl"]["trait"] is None and is_offered(block):
                    ids += block["inner"]["impl"]["items"]
        return [self.items[id] for id in ids if id in self.items]

    def lines(self, item, path):
        """Yields a line for the item at this path, and for each public item below it."""
        if not is_offered(item):
            return
        [kind] = item["inner"]
        yield f"{path} {kind}"
        if kind == "enum" and "non_exhaustive" not in item["attrs"]:
            # Any new variant breaks a user's `match`, even a hidden one. It changes this line, which no list can remove.
            variants = sorted(self.items[id]["name"] for id in item["inner"]["enum"]["variants"])
            yield f"{path} has exactly the variants {', '.join(variants)}"
        yield from self.member_lines(item, path)

    def member_lines(self, item, path):
        for member in filter(is_offered, self.members(item)):
            if "use" in member["inner"]:
                yield from self.export_lines(member["inner"]["use"], path)
            elif "impl" not in member["inner"]:
                yield from self.lines(member, f"{path}::{member['name']}")

    def export_lines(self, export, module):
        target = self.items.get(export["id"])
        if target is None:
            name = f"{export['source']}::*" if export["is_glob"] else export["name"]
            yield f"{module}::{name} re-export"
        elif export["is_glob"]:
            yield from self.member_lines(target, module)
        else:
            yield from self.lines(target, f"{module}::{export['name']}")

    def public_items(self):
        return set(self.lines(self.root, self.root["name"]))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("released", type=Path, help="the JSON of the release")
    parser.add_argument("current", type=Path, help="the JSON of the working tree")
    parser.add_argument("additions", type=Path, help="the list of new public items")
    args = parser.parse_args()

    library = Library(args.current)
    prefix = f"{library.root['name']}::"
    listed = {line for line in args.additions.read_text().splitlines() if line.startswith(prefix)}
    expected = Library(args.released).public_items() | listed
    found = library.public_items()

    problems = {
        "Removed, hidden or changed. Restore them, since users may depend on them": expected - found,
        f"New. Mark them #[doc(hidden)], or list them in {args.additions} if they are for embedding": found - expected,
    }
    for advice, lines in problems.items():
        if lines:
            print(f"{advice}:", *sorted(lines), sep="\n    ")
    return 0 if found == expected else 1


if __name__ == "__main__":
    sys.exit(main())
