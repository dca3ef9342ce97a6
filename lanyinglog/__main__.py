"""The entry point of ``python -m lanyinglog``. In a source checkout it first sets up a virtual environment."""

import signal
import sys


def main(*, in_checkout: bool = False) -> None:
    """Imports and runs the command line, as the console script. Ctrl-C during the slow imports exits without a
    traceback.
    """
    handler = signal.getsignal(signal.SIGINT)
    if handler is signal.default_int_handler:  # keep an inherited choice to ignore SIGINT
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    if in_checkout:
        from lanyinglog.cli import checkout

        checkout.ensure(["-m", "lanyinglog", *sys.argv[1:]])
    from lanyinglog.cli import gc_freeze

    gc_freeze.own_process()
    with gc_freeze.uncollected():
        from lanyinglog.cli import program

    signal.signal(signal.SIGINT, handler)
    program.main()


if __name__ == "__main__":
    main(in_checkout=True)
