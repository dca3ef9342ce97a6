"""Signs users in, and signs their tokens. It asks for no password, so it is only for your own machine."""

import secrets
from pathlib import Path

from flask import Flask, abort, request, session

import lanyinglog
import lanyinglog.sync

app = Flask(__name__)
app.secret_key = secrets.token_bytes()  # so a restart ends all sessions

with lanyinglog.sync.connect(**lanyinglog.from_environment()) as client:
    CLUSTER = client.cluster_name()


@app.post("/api/sign-in")
def sign_in() -> str:
    session["user"] = request.get_data(as_text=True)  # check the password here
    return ""


@app.get("/api/token")
def token() -> tuple[str, dict[str, str]]:
    if "user" not in session:
        abort(401)
    signed = lanyinglog.sign_token(Path("class.pem"), session["user"], key="class", cluster=CLUSTER)
    return signed, {"Cache-Control": "no-store"}
