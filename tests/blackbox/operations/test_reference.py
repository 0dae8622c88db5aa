"""The generated pages of the manual describe this build."""

from reference import PAGES, pages


def test_the_reference_pages_are_current(tmp_path):
    for name, page in pages(tmp_path).items():
        assert (PAGES / name).read_text().splitlines() == page.splitlines(), f"docs/reference/{name} is outdated: run `make reference`"
