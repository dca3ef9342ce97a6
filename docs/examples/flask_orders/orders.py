"""A Flask application, and the handler of its worker."""

import flask

import lanyinglog

app = flask.Flask(__name__)
log = lanyinglog.sync.connect(**lanyinglog.from_environment())


@app.post("/orders")
def order():
    return {"seq": log.publish("orders.new", flask.request.json).seq}


def bill(job):
    log.table("invoices").put(str(job.original_seq), {"total": 4 * job.json()["coffees"]})
