"""Requests of the APIs that Norn advertises and always refuses, which kafka-python lacks."""

from group_wire import NO_TAGS, NULL, array, description, text

TOKENS = [f"{verb}DelegationToken" for verb in ("Create", "Renew", "Expire", "Describe")]
STATES = [*(f"{verb}ShareGroupState" for verb in ("Initialize", "Read", "Write", "Delete")), "ReadShareGroupStateSummary"]
STREAMS = ["StreamsGroupHeartbeat", "StreamsGroupDescribe"]
KEYS = {api: key for key, api in [*enumerate(TOKENS, 38), *enumerate(STATES + STREAMS, 83)]}
NOT_FLEXIBLE = {(api, 1) for api in TOKENS}
# A StreamsGroupHeartbeat before and after its active tasks.
BEFORE_TASKS, AFTER_TASKS = text("g") + text("m") + bytes(14) + b"\xff", NULL * 3 + b"\xff" + bytes(4)


def after_index(api, version=0):
    """The rest of a partition in a request for share state."""
    return [bytes(12), bytes(4), bytes(16 + 4 * version) + array([]), b"", bytes(4)][STATES.index(api)] + NO_TAGS


def body(api, version):
    if api in STATES:
        return text("g") + array([b"\1" * 16 + array([bytes(4) + after_index(api, version)]) + NO_TAGS]) + NO_TAGS
    if api in STREAMS:
        return description("g") if api == "StreamsGroupDescribe" else BEFORE_TASKS + NULL + AFTER_TASKS + NO_TAGS
    # Each request for tokens has one array or one string of bytes, which is empty here.
    owner = NULL * 2 * (api == "CreateDelegationToken" and version >= 3)
    period = bytes(8) * (api != "DescribeDelegationToken")
    return bytes(4) + period if version == 1 else owner + array([]) + period + NO_TAGS


def error_at(position):
    return lambda frame: {"error_code": int.from_bytes(frame[position:position + 2], "big")}


ANSWERS = {**dict.fromkeys(TOKENS, error_at(4)), **dict.fromkeys(STATES, error_at(27)), "StreamsGroupDescribe": error_at(10)}
LATER_ANSWERS = {(api, version): error_at(5) for api in TOKENS for version in (2, 3)}
