"""The status page of real nodes in a real browser."""

import contextlib
import re

import pytest
from broker import Broker, Cluster, wait_until_healthy
from commands import Commands
from confluent_kafka import Consumer, TopicPartition
from load import commit
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from waiting import wait_for

MARKUP = '"><img src=x onerror=alert(1)>&amp; {{ 7 }} \\",topic="é'
LONG = "a" * 249


@pytest.fixture(scope="module")
def node(module_path):
    with Broker(module_path, offsets__topic__num__partitions=1, broker__rack=MARKUP) as broker:
        commands = Commands(broker.bootstrap)
        for topic, count in [("orders", 1500), ("payments", 10), ("events", 1), (LONG, 1)]:
            commands.create(topic)
            commands.write(topic, [bytes(1000)] * count)
        for group, topic, offset in [("billing", "orders", 266), (MARKUP, "payments", 3), (LONG, LONG, 1)]:
            with contextlib.closing(Consumer({**commands.settings, "group.id": group})) as consumer:
                commit(consumer, TopicPartition(topic, 0, offset))
        yield broker


@pytest.fixture
def page(browser, node):
    browser.get("about:blank")
    browser.get_log("browser")
    browser.get(f"http://127.0.0.1:{node.http}/")
    yield browser
    assert browser.get_log("browser") == []


def texts(page, selector):
    """Read in one step, since an update replaces the elements."""
    return page.execute_script("return [...document.querySelectorAll(arguments[0])].map(it => it.textContent.trim())", selector)


def column(page, table, number):
    return texts(page, f"#{table} tbody td:nth-child({number})")


def test_a_node_shows_its_topics_and_lags_with_all_names_as_text(page, node):
    assert page.title == "Norn node 1: healthy"
    assert texts(page, "#nodes dd") == ["1 of 1", "node 1", "5", "5"]
    assert (column(page, "topics", 1)[0], column(page, "topics", 5)[0]) == ("orders", "1.5 MB")
    wait_for(lambda: texts(page, "#groups td")[:6] == ["billing", "orders", "1,234", MARKUP, "payments", "7"])
    assert column(page, "nodes", 5) == [MARKUP] and texts(page, "img") == []
    assert node.get("/?filter=%ff%00%")[0] == 200
    assert node.get(f"/?filter={LONG}a") == (400, "filter may have at most 249 characters\n")


def test_rates_update_while_a_filter_is_typed_and_sorting_keeps_that_filter(page, node):
    page.find_element(By.NAME, "filter").send_keys(MARKUP)
    # The groups do not read this topic, so their lags stay.
    Commands(node.bootstrap).write("events", [b"x"] * 50)
    wait_for(lambda: set(column(page, "topics", 2)) != {"0"})
    page.switch_to.active_element.send_keys(Keys.ENTER)
    wait_for(lambda: column(page, "groups", 1) == [MARKUP])
    assert page.find_element(By.NAME, "filter").get_attribute("value") == MARKUP and texts(page, "img") == []

    page.get(f"http://127.0.0.1:{node.http}/?filter=A")
    assert column(page, "topics", 1) == ["payments", LONG]
    page.execute_script("document.getElementById('sort-name').click()")
    wait_for(lambda: column(page, "topics", 1) == [LONG, "payments"])


def test_the_page_fits_a_phone_and_follows_its_colour_scheme(page):
    page.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", {"width": 360, "height": 700, "deviceScaleFactor": 1, "mobile": False})
    assert page.execute_script("return [...document.querySelectorAll('html, section')].every(it => it.scrollWidth <= it.clientWidth)")
    for scheme, sign in [("dark", 1), ("light", -1)]:
        page.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": [{"name": "prefers-color-scheme", "value": scheme}]})
        body = page.find_element(By.TAG_NAME, "body")
        text, back = (int(re.findall(r"\d+", body.value_of_css_property(name))[1]) for name in ("color", "background-color"))
        assert sign * (text - back) > 150
    page.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


def test_an_open_page_shows_the_loss_of_another_node_and_then_of_its_own(browser, tmp_path):
    with Cluster(3, tmp_path) as cluster:
        wait_until_healthy(cluster.bootstrap)
        browser.get(f"http://{cluster.nodes[0].http_address}/")
        wait_for(lambda: column(browser, "nodes", 2) == ["active"] * 3)
        cluster.nodes[2].kill()
        wait_for(lambda: any(re.search("3 .*fenced", problem) for problem in texts(browser, "#problems li")))
        assert browser.title == "Norn node 1: unhealthy"
        for node in cluster.nodes[:2]:
            node.kill()
        wait_for(browser.find_element(By.ID, "stale").is_displayed)
        assert column(browser, "nodes", 2) == ["active", "active", "fenced"]
