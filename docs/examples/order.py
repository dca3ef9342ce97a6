"""The order of the README: its stock, its message and its notification are one commit."""

import lanyinglog.sync

with lanyinglog.sync.connect("127.0.0.1:7420,127.0.0.1:7421,127.0.0.1:7422") as client:
    client.table("stock").put("tea", "17")

    with client.batch() as batch:
        batch.increment("stock", "tea", -1, min=0)  # Conflict if it is sold out
        batch.add("orders.anna", "one tea")
        batch.notify("anna", "Thank you for your order")

    print(client.table("stock").get("tea").text)  # 16
