"""The shop's tests. They share one real node, and never reach the cluster that your variables name."""

from uuid import uuid4

import kitchen
import pytest
import shop
from fastapi.testclient import TestClient
from orders import Order, State

pytestmark = pytest.mark.lanyinglog(shared="module")
TWO_CUPS = {"tea": "oolong", "cups": 2}


@pytest.fixture
def web(lanyinglog_cluster, lanyinglog_client):
    lanyinglog_client.table("tea.stock").increment("oolong", 5)
    with TestClient(shop.app) as client:
        yield client


def test_orders_are_numbered_until_the_tea_is_sold_out(web):
    first, second, third = [web.put(f"/orders/{uuid4()}", json=TWO_CUPS) for _ in range(3)]
    assert (first.json()["number"], second.json()["number"], third.status_code) == (1, 2, 409)


def test_a_repeated_request_orders_once(web, lanyinglog_client):
    url = f"/orders/{uuid4()}"
    assert web.put(url, json=TWO_CUPS).json() == web.put(url, json=TWO_CUPS).json()
    assert web.put(url, json={"tea": "oolong", "cups": 1}).status_code == 422
    assert lanyinglog_client.table("tea.stock").get("oolong").json() == 3


def test_nobody_can_order_a_negative_amount(web):
    assert web.put(f"/orders/{uuid4()}", json={"tea": "oolong", "cups": -1}).status_code == 422


def test_the_customer_sees_the_order_become_ready(web, lanyinglog_cluster, monkeypatch):
    monkeypatch.setattr(kitchen, "SECONDS_FOR_A_CUP", 0)
    url = f"/orders/{uuid4()}"
    web.put(url, json=TWO_CUPS)
    lanyinglog_cluster.handle("kitchen", "tea.placed.*", kitchen.cook)
    events = web.get(f"{url}/events").text.split("data: ")[1:]
    assert [Order.model_validate_json(event).state for event in events] == [State.PLACED, State.READY]
