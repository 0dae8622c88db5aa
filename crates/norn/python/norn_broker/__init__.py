"""A typed client of `norn dev`. The pytest plugin is in `norn_broker.plugin`."""

from .cluster import Cluster, Fault, Report
from .errors import NornError
from .process import find_binary, run_cluster

__all__ = ["Cluster", "Fault", "NornError", "Report", "find_binary", "run_cluster"]
