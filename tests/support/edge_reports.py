"""The report of a healthy edge, and its row in the operation ``edges``."""

import lanyinglog


def report(**changes):
    return {
        "edge": "e1", "version": lanyinglog.__version__, "client": "edge1:7420", "web": None, "mqtt": None,
        "follows": "n2", "pid": 7, "since": 1_000, "processes": 2, "serving": 2, "restarts": 0, "clients": 10,
        "clients_max": 100, "last_seq": 0, "certificate_ends": None, "problems": [], "stopping": False,
        "mqtt_gaps": 0,
    } | changes  # fmt: skip


def edge_row(**changes):
    return {"id": "e1/a", "state": "running", "silent_s": 0, "lag": 0, "late_s": 0} | report(**changes)
