#!/usr/bin/env bash
# Builds the manual as a site in target/book, and fails on a broken link or anchor. Installs mdBook below target/ if it is missing.
set -euo pipefail
cd "$(dirname "$0")/../.."

mdbook=$(tests/scripts/install-tool.sh mdbook 0.5 --debug --no-default-features --features search)

# mdBook publishes every file below its source folder. The copy has only the manual, at the same paths, so relative links stay valid.
source=target/book-source
rm -rf $source && mkdir -p $source/src
cp docs/book/book.toml docs/book/manual.css $source
cp -R docs/book/SUMMARY.md ./*.md LICENSE docs $source/src
rm -r $source/src/docs/{book,examples}

"$mdbook" build $source --dest-dir "$PWD/target/book"
python3 docs/book/check_links.py target/book
echo "The manual is at file://$PWD/target/book/index.html"
