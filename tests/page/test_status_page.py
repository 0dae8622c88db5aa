"""The status page of real nodes in a real browser."""

import contextlib
import re

import pytest
from broker import Broker, freeze
from commands import Commands
from confluent_kafka import Consumer, TopicPartition
from load import commit
from secured_broker import SecuredCluster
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


def reloaded(page):
    """Saves the wait for the page's next update."""
    page.refresh()
    return page


def column(page, table, number):
    return texts(page, f"#{table} tbody td:nth-child({number})")


def test_a_node_shows_its_topics_and_lags_with_all_names_as_text(page, node):
    assert page.title == "Norn node 1: healthy"
    assert texts(page, "#nodes dd") == ["1 of 1", "node 1", "5", "5"]
    assert (column(page, "topics", 1)[0], column(page, "topics", 5)[0]) == ("orders", "1.5 MB")
    assert (column(page, "groups", 1), column(page, "groups", 5)) == (["billing", MARKUP, LONG], ["1,234", "7", "0"])
    assert column(page, "nodes", 5) == [MARKUP] and texts(page, "img") == []
    assert node.get("/?filter=%ff%00%")[0] == 200
    assert node.get(f"/?filter={LONG}a") == (400, "filter may have at most 249 characters\n")


def follow(page, selector):
    """Opens a link, and waits for its page."""
    page.get(page.execute_script("return document.querySelector(arguments[0]).href", selector))


def test_links_lead_from_a_group_to_its_topic(page):
    follow(page, "#groups tbody tr:nth-child(2) a")
    assert texts(page, "#partitions h2")[0].startswith(f"Group {MARKUP}") and texts(page, "img") == []
    assert texts(page, "#partitions td") == ["payments", "0", "–", "0", "3", "10", "7", "0"]
    follow(page, "#partitions td a")
    assert texts(page, "#partitions td")[:6] == ["0", "1", "1", "1", "0", "10"]
    assert column(page, "groups", 1) == [MARKUP]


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


def test_the_page_fits_a_phone_and_follows_its_colour_scheme(page, node):
    page.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", {"width": 360, "height": 700, "deviceScaleFactor": 1, "mobile": False})
    for query in ("", f"?topic={LONG}", f"?group={LONG}"):
        page.get(f"http://127.0.0.1:{node.http}/{query}")
        assert page.execute_script("return [...document.querySelectorAll('html, section')].every(it => it.scrollWidth <= it.clientWidth)")
    for scheme, sign in [("dark", 1), ("light", -1)]:
        page.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": [{"name": "prefers-color-scheme", "value": scheme}]})
        body = page.find_element(By.TAG_NAME, "body")
        text, back = (int(re.findall(r"\d+", body.value_of_css_property(name))[1]) for name in ("color", "background-color"))
        assert sign * (text - back) > 150
    page.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


def test_an_open_page_shows_a_secured_cluster_through_the_loss_of_each_node(browser, tmp_path):
    with SecuredCluster(3, tmp_path) as cluster:
        first, second, third = cluster.nodes
        cli = Commands(first.bootstrap, "--command-config", cluster.security.admin_config, **cluster.security.admin.librdkafka())
        wait_for(lambda: cli.run("cluster", "health").returncode == 0)
        cli.create("orders", 3, 2)
        for partition in range(3):
            cli.write("orders", ["confidential"] * 2, partition)
        # The two names belong to different partitions of __consumer_offsets.
        for group, offset in [("a", 0), ("b", 1)]:
            cli.done("group", "reset-offsets", group, "--topic", "orders", "--to", offset)

        browser.get(f"http://{first.http_address}/")
        wait_for(lambda: column(reloaded(browser), "groups", 5) == ["6", "3"] and texts(browser, "#gaps li") == [])
        assert column(browser, "nodes", 2) == ["active"] * 3 and column(browser, "disks", 1) == ["1", "2", "3"]
        assert all("confidential" not in first.get(path)[1] for path in ("/", "/?topic=orders", "/?group=a"))

        third.kill()
        wait_for(lambda: any(re.search("3 .*fenced", problem) for problem in texts(browser, "#problems li")))
        assert browser.title == "Norn node 1: unhealthy"
        wait_for(lambda: column(reloaded(browser), "groups", 5) == ["6", "3"] and column(browser, "disks", 1) == ["1", "2"])
        # This also ends the quorum.
        freeze(second.process)
        wait_for(lambda: any("node 2" in gap for gap in texts(reloaded(browser), "#gaps li")) and column(browser, "disks", 1) == ["1"])
        assert "orders" in column(browser, "topics", 1)
        first.kill()
        wait_for(browser.find_element(By.ID, "stale").is_displayed)
        assert column(browser, "nodes", 2) == ["active", "active", "fenced"]
