"""A broadcast goes through the provider ``http`` and the receiver in docs/examples, on a real node with a pusher."""

import base64
import itertools
import os
import runpy
import threading
from collections import Counter
from pathlib import Path

from support.cli_process import run
from support.ports import free_port

import lanyinglog.sync

Receiver = runpy.run_path(str(Path(__file__).parents[2] / "docs" / "examples" / "wake_receiver.py"))["Receiver"]
TOKENS = [f"{number:032X}" for number in range(0xABC000, 0xABC000 + 1_000)]  # as Getui's, which look like APNs's


def test_a_broadcast_reaches_each_token_once_although_every_fourth_request_fails(tmp_path):
    directory, port = f"--dir={tmp_path / 'cluster'}", free_port(nodes=1)
    (secret := tmp_path / "wake.secret").write_text(f"whsec_{base64.b64encode(os.urandom(32)).decode()}\n")
    requests, woken, all_woken = itertools.count(1), Counter(), threading.Event()

    def wake(notification, tokens):
        if next(requests) % 4 == 0:
            raise OSError("the service is down")
        if notification["title"] == "Sale":
            woken.update(tokens)
        if len(woken) == len(TOKENS):
            all_woken.set()
        return [token for token in tokens if token == "gone"]

    with Receiver(secret.read_text().strip(), 0, wake) as receiver:
        threading.Thread(target=receiver.serve_forever, args=(0.01,)).start()
        try:
            assert run("cluster", "start", directory, "--nodes=1", f"--port={port}", "--timeout=90").code == 0
            url = f"--url=http://127.0.0.1:{receiver.server_port}/wake"
            assert run("provider", "add", "http", "--name=getui", url, f"--secret-file={secret}", directory).code == 0
            assert run("provider", "test", "getui", "--token=one", directory).code == 0
            assert run("provider", "test", "getui", "--token=gone", directory).code == 1
            with lanyinglog.sync.connect(f"127.0.0.1:{port}", timeout=60) as client:
                client.push.import_devices({"user": token, "provider": "getui", "token": token} for token in TOKENS)
                client.broadcasts.send_all("Sale")
                assert all_woken.wait(120), len(woken)
        finally:
            receiver.shutdown()
            assert run("cluster", "stop", directory).code == 0
    assert woken == Counter(TOKENS) and next(requests) > 12
