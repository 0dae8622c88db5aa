#!/usr/bin/env bash
# Builds the manual as a site in target/book, and fails on a broken link or anchor. Installs mdBook below target/ if it is missing.
set -euo pipefail
cd "$(dirname "$0")/.."

version=0.5.2
tools=$PWD/target/mdbook
PATH=$tools/bin:$PATH
if [[ $(mdbook --version 2> /dev/null) != "mdbook v$version" ]]; then
  rm -rf "$tools"
  # A prebuilt mdBook takes seconds to install, and compiling it takes minutes.
  { command -v micromamba > /dev/null && micromamba create --quiet --yes --prefix "$tools" --override-channels -c conda-forge "mdbook=$version"; } ||
    "${CARGO:-cargo}" install --locked --debug --no-default-features --features search --root "$tools" --version $version mdbook
fi

# mdBook publishes every file below its source folder. The copy has only the manual, at the same paths, so relative links stay valid.
source=target/book-source
rm -rf $source && mkdir -p $source/src
cp book/book.toml book/manual.css $source
cp -R book/SUMMARY.md ./*.md LICENSE docs $source/src

mdbook build $source --dest-dir "$PWD/target/book"
python3 book/check_links.py target/book
echo "The manual is at file://$PWD/target/book/index.html"
