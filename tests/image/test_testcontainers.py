"""Testcontainers' unchanged Kafka modules start the image."""

import importlib
import subprocess

import pytest
from broker import ROOT
from containers import IMAGE, KRAFT_IMAGE, passes_a_record

pytestmark = pytest.mark.engine
TOOLS = ROOT / "target/image"
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-cp", TOOLS / "java/*", ROOT / "tests/image/java/StartKafka.java"]
PROGRAMS = {
    "go": [TOOLS / "start-kafka", IMAGE],
    "java-apache": [*JAVA, IMAGE, "apache"],
    "java-confluent": [*JAVA, IMAGE, "confluent"],
    "java-deprecated": [*JAVA, IMAGE, "deprecated"],
    "java-deprecated-kraft": [*JAVA, KRAFT_IMAGE, "deprecated-kraft"],
}


@pytest.mark.parametrize("mode", ["zookeeper", "kraft"])
def test_the_module_for_python_starts_the_image(mode):
    # Only run.sh installs the module, while every run of pytest imports this file.
    module = importlib.import_module("testcontainers.community.kafka")
    kafka = module.KafkaContainer(KRAFT_IMAGE).with_kraft() if mode == "kraft" else module.KafkaContainer(IMAGE)
    with kafka:
        assert passes_a_record(kafka.get_bootstrap_server())
        log = b"".join(kafka.get_logs()).decode()
        assert "Permission denied" not in log and "not found" not in log, log


@pytest.mark.parametrize("name", PROGRAMS)
def test_the_modules_for_java_and_go_start_the_image(name):
    with subprocess.Popen(PROGRAMS[name], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:
        address = program.stdout.readline().strip()
        assert address and passes_a_record(address)
    assert program.returncode == 0
