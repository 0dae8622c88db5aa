"""tests/public_api.py, the part of `make semver` that keeps the libraries' public items as they were released."""

import os
import subprocess
import sys

import pytest
from broker import ROOT

RELEASED = """
pub mod log {
    pub struct Log { pub end: u64, start: u64 }
    impl Log { pub fn append(&self) {} }
    pub enum Closed { Clean, Killed { signal: i32 } }
    #[non_exhaustive] pub enum Open { First }
    pub trait Store { fn put(&self); }
}
mod private {
    pub struct Exported;
    impl Exported { pub fn get(&self) {} }
    pub mod all { pub fn globbed() {} }
}
pub use private::{all::*, Exported as Renamed};
pub use std::vec::Vec;
pub fn start() {}
"""
START = "pub fn start() {}"
VARIANTS = "toy::log::Closed has exactly the variants Clean, Killed"


def describe(directory, source):
    """Runs rustdoc with the options of tests/scripts/semver.sh."""
    options = "-Z unstable-options --output-format json --document-private-items --document-hidden-items --cap-lints allow".split()
    command = ["rustdoc", "-", "--crate-name=toy", "--crate-type=lib", "--edition=2021", "--out-dir", directory, *options]
    subprocess.run(command, input=source, text=True, env=os.environ | {"RUSTC_BOOTSTRAP": "1"}, timeout=120, check=True)
    return directory / "toy.json"


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    return describe(tmp_path_factory.mktemp("released"), RELEASED)


@pytest.fixture
def reported(released, tmp_path):
    """Makes these replacements in the released source, and returns the items that the check reports."""

    def run(replacements, listed=()):
        source = RELEASED
        for old, new in replacements.items():
            assert source.count(old) == 1, old
            source = source.replace(old, new)
        additions = tmp_path / "additions.txt"
        additions.write_text("\n".join(listed))
        command = [sys.executable, ROOT / "tests/public_api.py", released, describe(tmp_path, source), additions]
        result = subprocess.run(command, capture_output=True, text=True, timeout=60)
        items = {line.strip() for line in result.stdout.splitlines() if line.startswith(" ")}
        assert (result.returncode, result.stderr) == (1 if items else 0, "")
        return items

    return run


def test_hidden_private_and_moved_items_pass(reported):
    assert not reported({
        START: """
            #[doc(hidden)] pub mod internal { pub fn new() {} }
            #[doc(hidden)] impl log::Log { pub fn sync(&self) {} }
            impl log::Log { #[doc(hidden)] pub fn trim(&self) {} pub(crate) fn roll(&self) {} }
            mod compat { #[deprecated] pub fn start() {} pub fn unreachable() {} }
            pub use compat::start;
        """,
        "First": "First, #[doc(hidden)] Second",
    })


def test_each_kind_of_new_item_fails_unless_it_is_listed(reported):
    additions = {
        START: START + " pub mod internal {} pub use std::string::String; #[macro_export] macro_rules! probe { () => {} }",
        "pub fn get": "pub const MAX: u8 = 1; pub fn get",
        "pub fn globbed": "pub fn also() {} pub fn globbed",
        "start: u64": "pub start: u64",
        "signal: i32": "signal: i32, core: bool",
        "First": "First, Second(u8)",
        "fn put": "fn list(&self) {} fn put",
    }
    items = {
        "toy::internal module",
        "toy::String re-export",
        "toy::probe macro",
        "toy::Renamed::MAX assoc_const",
        "toy::also function",
        "toy::log::Log::start struct_field",
        "toy::log::Closed::Killed::core struct_field",
        "toy::log::Open::Second variant",
        "toy::log::Open::Second::0 struct_field",
        "toy::log::Store::list function",
    }
    assert reported(additions) == items
    assert not reported(additions, items)


def test_a_released_item_that_is_removed_or_hidden_fails(reported):
    changes = {START: "", "pub fn append": "#[doc(hidden)] pub fn append", "pub use std": "#[doc(hidden)] pub use std"}
    assert reported(changes) == {"toy::start function", "toy::log::Log::append function", "toy::Vec re-export"}


def test_a_new_variant_of_an_exhaustive_enum_fails_even_if_it_is_hidden_and_listed(reported):
    assert reported({"Clean,": "Clean, #[doc(hidden)] Lost,"}, [f"{VARIANTS}, Lost"]) == {VARIANTS}
