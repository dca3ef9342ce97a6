"""Programs as users write them. They use only the public API of the previous release, with default options.

Each gets a `Deployment`, and returns its number of ``operations`` and the counts that only it can see. A sleep in a
program stands for the work of an application.
"""
