"""Builds the image from deploy/Dockerfile, with the engine's base and the binary under test."""

import os
import shutil

import pytest
from broker import NORN, ROOT
from containers import IMAGE, KRAFT_IMAGE, podman


@pytest.fixture(scope="session", autouse=True)
def image(tmp_path_factory):
    context = tmp_path_factory.mktemp("context")
    shutil.copytree(ROOT / "deploy", context / "deploy")
    shutil.copy(ROOT / "LICENSE", context)
    shutil.copy(NORN, context / "norn")
    (context / "THIRD-PARTY-LICENSES").write_text("This image is for tests, and is not distributed.\n")

    base = os.environ["NORN_TEST_BASE_IMAGE"]
    arguments = [f"--build-arg={argument}" for argument in (f"BUILDER={base}", f"BASE={base}", "BINARY=norn")]
    # Only Docker's format has a HEALTHCHECK.
    flags = ["--pull-never", "--network=none", "--format=docker", "--layers=false", f"--tag={IMAGE}", f"--tag={KRAFT_IMAGE}"]
    podman("build", *flags, *arguments, "--file", context / "deploy/Dockerfile", context)
    shutil.rmtree(context)
