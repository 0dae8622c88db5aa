"""Requests for delegation tokens, which kafka-python lacks."""

KEYS = {f"{verb}DelegationToken": key for key, verb in enumerate(["Create", "Renew", "Expire", "Describe"], 38)}
NOT_FLEXIBLE = {(api, 1) for api in KEYS}


def body(api, version):
    """Each request has one array or one string of bytes, which is empty here."""
    owner = b"\0\0" * (api == "CreateDelegationToken" and version >= 3)
    period = bytes(8) * (api != "DescribeDelegationToken")
    return bytes(4) + period if version == 1 else owner + b"\1" + period + b"\0"


def error_at(position):
    return lambda frame: {"error_code": int.from_bytes(frame[position:position + 2], "big")}


ANSWERS = dict.fromkeys(KEYS, error_at(4))
LATER_ANSWERS = {(api, version): error_at(5) for api in KEYS for version in (2, 3)}
