"""The web application. It takes orders, and tells each customer's page what becomes of them."""

from contextlib import asynccontextmanager
from pathlib import Path
from uuid import UUID

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import FileResponse, JSONResponse, StreamingResponse
from orders import Choice, Order, State

import lanyinglog


@asynccontextmanager
async def lifespan(app):
    async with lanyinglog.connect(**lanyinglog.from_environment(), timeout=10, fail_fast_after=5) as log:
        yield {"log": log}


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def page():
    return FileResponse(Path(__file__).with_name("page.html"))


@app.put("/orders/{id}")
async def place(id: UUID, choice: Choice, request: Request) -> Order:
    """The customer chooses a random id, so a repeated request orders nothing more."""
    log = request.state.log
    number = await log.table("tea.counters").increment("orders")  # a refused order leaves a gap in the numbers
    order = Order(id=id, number=number, tea=choice.tea, cups=choice.cups)
    try:
        async with log.batch() as batch:
            batch.require_row("tea.orders", str(id), seq=0)
            batch.increment("tea.stock", order.tea, -order.cups, min=0)
            batch.put("tea.orders", str(id), order)
            batch.add(f"tea.placed.{id}", order)
    except lanyinglog.Conflict:
        earlier = await log.table("tea.orders").get(str(id))
        if earlier is None:
            raise HTTPException(409, f"there is not enough {order.tea} left") from None
        order = earlier.json(Order)
        if (order.tea, order.cups) != (choice.tea, choice.cups):
            raise HTTPException(422, "another order has this id") from None
    return order


@app.get("/orders/{id}/events")
async def follow(id: UUID, request: Request):
    """Each visitor has a subscription. It starts at the first message, so a page that reconnects misses nothing."""
    log = request.state.log
    if await log.table("tea.orders").get(str(id)) is None:
        raise HTTPException(404, "there is no such order")

    async def events():
        async with log.subscribe([f"tea.placed.{id}", f"tea.ready.{id}"]) as messages:
            async for message in messages:
                yield f"data: {message.text}\n\n"
                if message.json(Order).state is State.READY:
                    return

    return StreamingResponse(events(), media_type="text/event-stream")


@app.exception_handler(lanyinglog.NotSent)
@app.exception_handler(lanyinglog.OutcomeUnknown)
@app.exception_handler(lanyinglog.SumUnknown)
@app.exception_handler(lanyinglog.Unavailable)
async def ask_to_repeat(request, error):
    return JSONResponse({"detail": "the shop is unavailable: send the same request again"}, status_code=503)
