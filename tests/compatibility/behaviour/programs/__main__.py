"""Runs one Python program, and prints its counts. The arguments are its module, its function and the deployment."""

import asyncio
import importlib
import inspect
import json
import sys
from pathlib import Path

from compatibility.behaviour.programs.deployment import Deployment

import lanyinglog


def main(module: str, function: str, deployment_json: str) -> None:
    deployment = Deployment(**json.loads(deployment_json))
    assert Path(lanyinglog.__file__).parent.samefile(deployment.package), f"the wrong version: {lanyinglog.__file__}"
    program = getattr(importlib.import_module(f"{__package__}.{module}"), function)
    if inspect.iscoroutinefunction(program):
        counts = asyncio.run(program(deployment))
    else:
        counts = program(deployment)
    print(json.dumps(counts))


main(*sys.argv[1:])
