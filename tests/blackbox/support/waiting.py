"""The one way in which tests wait. A wait that fails reports its condition, what it last saw, and the ends of the nodes' logs."""

import inspect
import sys
import time
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

TIMEOUT_S = 120
# Pauses grow with the wait, since the attempts take processor time from the nodes.
PAUSE_MIN_S = 0.005
PAUSE_MAX_S = 0.1
REPORTED_LOG_LINES = 20
REPORTED_CALLS = 10
REPORTED_CHARACTERS = 1000

# The log files of the processes that the current test uses, each with a function that says whether its process runs.
logs: dict[Path, Callable[[], bool]] = {}


def wait_for(
    read: Callable[[], Any],
    holds: Callable[[Any], Any] = bool,
    *,
    timeout: float = TIMEOUT_S,
    ignoring: tuple[type[Exception], ...] = (),
) -> Any:
    """Calls `read` until its value satisfies `holds`, and returns that value. Exceptions end the wait, except those in `ignoring`."""
    __tracebackhide__ = True
    began = time.monotonic()
    calls: list[str] = []
    while True:
        waited = time.monotonic() - began
        is_last = waited >= timeout
        try:
            value = record_calls(read, calls) if is_last else read()
            if holds(value):
                return value
        except ignoring as error:
            value = error

        if is_last:
            conditions = describe(read) if holds is bool else describe(read) + describe(holds)
            report = [f"waited {timeout} s for", *dict.fromkeys(conditions), f"last value: {brief(value)}", *calls[-REPORTED_CALLS:]]
            raise AssertionError("\n".join(report + log_ends()))
        time.sleep(min(PAUSE_MIN_S + waited / 10, PAUSE_MAX_S))


def record_calls(read: Callable[[], Any], calls: list[str]) -> Any:
    """Calls `read`, and notes the results of the functions that it calls. Its own value is often no more than False."""

    def note(frame: FrameType, event: str, value: Any) -> None:
        caller = frame.f_back
        while caller and caller.f_code.co_name in ("<genexpr>", "<listcomp>", "<setcomp>", "<dictcomp>"):
            caller = caller.f_back
        name = frame.f_code.co_name
        # The object that __new__ returns may have no repr yet.
        if event == "return" and caller and caller.f_back is own_frame and name.isidentifier() and name != "__new__":
            calls.append(f"  {name}() returned {brief(value)}")

    own_frame = inspect.currentframe()
    profiler = sys.getprofile()
    sys.setprofile(note)
    try:
        return read()
    finally:
        sys.setprofile(profiler)


def describe(function: Callable[..., Any]) -> list[str]:
    """The source of a function, and the variables that it has captured."""
    try:
        source = inspect.getsource(function).strip()
        captured = inspect.getclosurevars(function).nonlocals
    except (OSError, TypeError, ValueError):
        return [f"  {function!r}"]
    return [f"  {source}", *(f"  where {name} = {brief(value)}" for name, value in captured.items())]


def brief(value: Any) -> str:
    text = repr(value)
    half = REPORTED_CHARACTERS // 2
    return text if len(text) <= REPORTED_CHARACTERS else f"{text[:half]} ... {text[-half:]}"


def log_ends() -> list[str]:
    lines = []
    for path, is_running in list(logs.items()):
        if path.exists():
            lines.append(f"--- end of {path} ({'running' if is_running() else 'ended'})")
            lines += path.read_text(errors="replace").splitlines()[-REPORTED_LOG_LINES:]
    return lines


def forget_ended_processes() -> None:
    for path, is_running in list(logs.items()):
        if not is_running():
            del logs[path]
