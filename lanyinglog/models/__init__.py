"""An application's own types as JSON: `encoding` writes dataclasses, Enums and models, and `decoding` reads them back.

This is no stored format, and the package is frozen. Its rule for users is that what pydantic reads back, we read back;
for anything else, use ``alias``. Answer a further case with that rule, and not with code.
"""
