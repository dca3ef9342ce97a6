"""The relay of the SQL outbox. Only `table` and `database` import SQLAlchemy, and only once an outbox is used."""
