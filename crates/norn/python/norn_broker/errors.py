"""The exception of this package."""


class NornError(Exception):
    """`norn dev` could not start, has refused a request, or has not done what a test waited for."""
