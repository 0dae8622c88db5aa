"""The page of `norn-sim report` in a real browser, as a developer uses it."""

import json
from pathlib import Path
import subprocess

import pytest
from chaos import SIM
from selenium.common.exceptions import NoSuchElementException
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.select import Select
from waiting import wait_for

# Its run has a kill, and enough replicas for the check `failover`.
SEED = "35"


@pytest.fixture(scope="module")
def tape(module_path):
    """The seed's scenario with the check `failover`, whichever check the seed draws."""
    path = module_path / "tape.json"
    subprocess.run([SIM, "replay", "--seed", SEED, "--save-tape", path, "--until", "0"], capture_output=True, timeout=120)
    path.write_text(json.dumps(json.loads(path.read_text()) | {"experiments": ["failover"]}))
    return path


@pytest.fixture(scope="module")
def page(module_path, tape):
    """The page of a run with faults and a failover."""
    path = module_path / "report.html"
    made = subprocess.run([SIM, "report", "--tape", tape, "--out", path], capture_output=True, text=True, timeout=120)
    assert made.returncode == 0, made.stdout + made.stderr
    return f"file://{path}"


@pytest.fixture
def opened(browser, page):
    """Opens a page, with this end of its address. At the end of the test its script must have had no error."""

    def open_at(end="", page=page):
        browser.get("about:blank")
        browser.get(page + end)
        until(lambda: browser.find_elements(By.CSS_SELECTOR, "body[data-ready=yes] #rows div"))

    yield open_at
    assert [entry for entry in browser.get_log("browser") if entry["level"] == "SEVERE"] == []


def until(condition):
    return wait_for(condition, ignoring=(NoSuchElementException,))


def text(browser, selector):
    return browser.find_element(By.CSS_SELECTOR, selector).text


def lines(browser):
    return [row.text for row in browser.find_elements(By.CSS_SELECTOR, "#rows div")]


def data_of(page):
    return json.loads(Path(page.removeprefix("file://")).read_text().partition('id="data">')[2].partition("</script>")[0])


def with_data(page, data, directory):
    """The address of a copy of the page that has other data."""
    head, mark, rest = Path(page.removeprefix("file://")).read_text().partition('id="data">')
    _, end, tail = rest.partition("</script>")
    (directory / "other.html").write_text(head + mark + json.dumps(data).replace("</", "<\\/") + end + tail)
    return f"file://{directory}/other.html"


def drawn(browser, series, field):
    """This field of each event that the chart has in a series."""
    return browser.execute_script(
        "return echarts.getInstanceByDom(document.getElementById('chart')).getOption().series"
        ".find(series => series.id === arguments[0]).data.map(entry => entry.item[arguments[1]])", series, field)


def test_recording_changes_nothing(page, tape):
    """The recorded run is the run of the tape."""
    plain = subprocess.run([SIM, "run", "--tape", tape], capture_output=True, text=True, timeout=120)
    result = plain.stdout.splitlines()[-1].split(" wall=")[0]
    assert "hash=" in result and result in Path(page.removeprefix("file://")).read_text()


def test_the_page_needs_no_other_file(page):
    content = Path(page.removeprefix("file://")).read_text()
    for part in ('src="', "<link", "@import"):
        assert part not in content.split('id="data"')[0]


def test_keys_zoom_and_the_address_keeps_the_view(browser, opened):
    opened()
    assert text(browser, "#verdict") == "All checks passed"
    whole = text(browser, "#note")
    assert whole.startswith("0.000000 s to ")
    browser.find_element(By.TAG_NAME, "body").send_keys("++")
    until(lambda: not text(browser, "#note").startswith("0.000000 s"))
    near = text(browser, "#note").split(" · ")[0]
    address = browser.current_url.split("#")[1]
    assert "t=" in address
    opened("#" + address)
    assert text(browser, "#note").startswith(near)
    browser.find_element(By.TAG_NAME, "body").send_keys("0")
    until(lambda: text(browser, "#note") == whole)


def test_a_line_leads_to_what_had_reached_its_node(browser, opened):
    opened("#find=leader epoch started")
    found = lines(browser)
    assert found and all("leader epoch started" in line for line in found)
    browser.find_element(By.CSS_SELECTOR, "#rows div:nth-child(5)").click()
    until(lambda: "The last input from each source:" in text(browser, "#detail"))
    cause = browser.find_element(By.CSS_SELECTOR, "#detail a")
    came_from = cause.text.split(" at ")[0]
    cause.click()
    until(lambda: f"s {came_from}\n" in text(browser, "#detail"))
    browser.find_element(By.TAG_NAME, "body").send_keys(Keys.ESCAPE)
    until(lambda: text(browser, "#detail").startswith("Click an event"))


def test_the_causes_of_an_event_lead_back_through_disks_and_nodes(browser, opened, page, tmp_path):
    data = data_of(page)
    data["timeline"].update(
        end=10_000, lanes=["broker-1", "broker-2", "client-0"], requests=[], faults=[], partitions={},
        messages=[[1, 2, 100, 200, 1], [2, 0, 1_000, 1_200, 70], [1, 0, 1_500, 1_900, 2], [0, 2, 2_001, 2_300, 9], [1, 2, 2_000, None, 3]],
        disks=[[0, 1_201, 2_000, "sync journal", ""]], lines=[[2_300, 2, "FACT", "", "acknowledged"]])
    opened("#at=2300@2", page=with_data(page, data, tmp_path))
    assert text(browser, "#detail").split("backwards:\n")[1].split("\nThe last input")[0].splitlines() == [
        "broker-1 at 0.002001 s: sent 9 bytes, which arrived after 0.299 ms",
        "broker-1 at 0.001201 s: sync journal, which ended after 0.799 ms",
        "client-0 at 0.001000 s: sent 70 bytes, which arrived after 0.200 ms",
        "A timer, a fault or the start of client-0.",
    ]


def test_waits_are_drawn_as_a_graph(browser, opened, page, tmp_path):
    opened()
    assert not browser.find_element(By.ID, "waiting").is_displayed()
    data = data_of(page)
    data["wait_graph"] = [
        {"from": waiter, "to": to, "wait": f"blocked    9.000 s  {waiter}: log waits for {what} (task of a.rs:1)", "is_in_cycle": bool(to)}
        for waiter, to, what in [("broker-1", "broker-2", "an ack"), ("broker-2", "broker-1", "a call"), ("broker-3", None, "disk: sync"),
                                 ("broker-4", None, "a permit")]]
    opened(page=with_data(page, data, tmp_path))
    labels = {label.text for label in browser.find_elements(By.CSS_SELECTOR, "#graph text")}
    waits = {f"9.000 s: log waits for {what}" for what in ("an ack", "a call", "disk: sync", "a permit")}
    assert labels == waits | {f"broker-{node}" for node in (1, 2, 3, 4)}


def test_one_operation_can_be_chosen(browser, opened):
    def operations():
        return {request.split()[0] for request in drawn(browser, "requests", "text")}

    opened()
    assert {"Produce", "Fetch"} < operations()
    Select(browser.find_element(By.ID, "operation")).select_by_visible_text("Fetch")
    until(lambda: operations() == {"Fetch"})
    opened("#" + browser.current_url.split("#")[1])
    assert operations() == {"Fetch"}


def test_nodes_and_kinds_can_be_hidden(browser, opened):
    opened("#hide=broker-1&off=details")
    found = lines(browser)
    assert found and not any("broker-1 " in line or " DEBUG " in line for line in found)
    browser.find_element(By.XPATH, "//label[contains(., 'broker-1')]/input").click()
    until(lambda: any("broker-1 " in line for line in lines(browser)))


@pytest.mark.parametrize(("verdict", "faults", "span"), [
    ("liveness", 1, "9.000000 s to 26.000000 s"),
    ("liveness", 11, "16.000000 s to 26.000000 s"),
    ("hang", 0, "26.000000 s to 30.000000 s"),
])
def test_a_failure_opens_at_its_times_and_at_its_faults_if_they_are_few(browser, opened, page, tmp_path, verdict, faults, span):
    data = data_of(page)
    detail = "no answer within 2.5s: sent at 20.000 s, not ended at 25.000 s"
    data.update(line=f"verdict={verdict}", findings=[{"checker": verdict, "detail": detail}])
    data["timeline"].update(end=30_000_000, faults=[[10_000_000, 12_000_000, 0, "kill broker-1"]] * faults)
    opened(page=with_data(page, data, tmp_path))
    assert text(browser, "#note").startswith(span)
    assert ("10.000000 s to 12.000000 s: kill broker-1" in text(browser, "#findings")) == (faults == 1)


def test_the_loss_of_the_failover_check_is_shown_and_each_replica_has_its_flushed_offset(page):
    timeline = data_of(page)["timeline"]
    phases = {name: at for at, name in timeline["phases"]}
    began, ended, lane, what = next(fault for fault in timeline["faults"] if fault[0] > phases["Done"])
    assert timeline["lanes"][lane] in what
    assert began < ended < phases.get("Liveness", timeline["end"])
    assert len({lane for _, lane, name, _ in timeline["partitions"]["failover-0"] if name == "flushed"}) == 3


def test_a_request_has_the_error_of_its_response(page):
    results = {(api.split()[0], ended) for _, _, _, api, ended, _ in data_of(page)["timeline"]["requests"]}
    assert {("Produce", ""), ("Produce", "NotLeaderOrFollower")} <= results


def test_other_partitions_can_be_hidden(browser, opened):
    opened("#partition=t0-0&off=others")
    found = lines(browser)
    assert found and all("t0-0" in line for line in found)
    browser.find_element(By.XPATH, "//label[contains(., 'other partitions')]/input").click()
    until(lambda: any("t0-0" not in line for line in lines(browser)))


def test_very_many_events_are_thinned_out_and_not_cut_off(browser, opened, page, tmp_path):
    data = data_of(page)
    times = range(0, 10_000_000, 100)
    data["timeline"].update(end=10_000_000, messages=[[0, 1, at, None, 10] for at in times],
                            lines=[[at, 0, "INFO", "norn_broker", f"line {at}"] for at in times])
    opened(page=with_data(page, data, tmp_path))
    assert "100,000 messages in this span: one in 67 of those" in text(browser, "#note")
    for series in ("messages", "lines"):
        ends = drawn(browser, series, "to")
        assert len(ends) <= 1_500 and max(ends) > 9_900_000
    browser.execute_script("document.getElementById('log').scrollTop = 1e9")
    until(lambda: "line 9999900" in text(browser, "#rows"))


def test_the_page_has_a_dark_and_a_printed_form(browser, opened):
    def shown(media, scheme):
        features = [{"name": "prefers-color-scheme", "value": scheme}]
        browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"media": media, "features": features})
        opened()
        back = browser.find_element(By.TAG_NAME, "body").value_of_css_property("background-color")
        return int(back.split("(")[1].split(",")[0]) < 128, browser.find_element(By.TAG_NAME, "nav").is_displayed()

    assert [shown("screen", "dark"), shown("print", "light"), shown("screen", "light")] == [(True, True), (False, False), (False, True)]
