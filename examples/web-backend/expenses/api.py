"""The REST resource /api/expenses, and the session that a program needs for it."""

from typing import Annotated

from flask import Blueprint, Response, abort, current_app, g, jsonify, request, url_for
from flask.typing import ResponseReturnValue
from pydantic import BaseModel, Field

from . import guard, ledger
from .ledger import Entry, Expense
from .logs import request_id

api = Blueprint("api", __name__, url_prefix="/api")


class Login(BaseModel):
    name: str
    password: str


class Question(BaseModel):
    what: Annotated[str, Field(min_length=1, max_length=100)]


class Page(BaseModel):
    """Which part of the list: the newest `limit` expenses with an id below `before`."""

    limit: Annotated[int, Field(ge=1, le=100)] = 20
    before: Annotated[int, Field(ge=1, le=ledger.ID_MAX)] = ledger.ID_MAX


@api.post("/session")
@guard.public
def log_in() -> ResponseReturnValue:
    login = Login.model_validate(request.get_json())
    if not guard.log_in(login.name, login.password):
        abort(401, "Name or password is wrong.")
    return "", 204


@api.delete("/session")
def log_out() -> ResponseReturnValue:
    guard.log_out()
    return "", 204


@api.get("/expenses")
def index() -> ResponseReturnValue:
    page = Page.model_validate(request.args.to_dict())
    expenses, before = ledger.page(page.before, page.limit)
    following = url_for("api.index", limit=page.limit, before=before) if before else None
    return jsonify(expenses=[expense.model_dump(mode="json") for expense in expenses], next=following)


@api.post("/expenses")
def add() -> ResponseReturnValue:
    expense = ledger.add(Entry.model_validate(request.get_json()), g.user.id, request_id())
    response = _represent(expense)
    response.location = url_for("api.show", expense_id=expense.id)
    return response, 201


@api.get("/expenses/<int:expense_id>")
def show(expense_id: int) -> ResponseReturnValue:
    return _represent(_find(expense_id)).make_conditional(request)


@api.put("/expenses/<int:expense_id>")
def change(expense_id: int) -> ResponseReturnValue:
    """Needs the ETag of what the user has seen, as If-Match."""
    entry, expense = Entry.model_validate(request.get_json()), _find_own(expense_id)
    if not request.if_match:
        abort(428, "Send the ETag of the expense as If-Match.")
    is_current = request.if_match.contains(str(expense.version)) and ledger.change(expense, entry)
    now = _find(expense_id)
    # Nothing is to do if it says that already: then the proxy has repeated a request that was carried out.
    if not is_current and not now.says(entry):
        abort(412, "Somebody has changed the expense. Read it again.")
    return _represent(now)


@api.delete("/expenses/<int:expense_id>")
def delete(expense_id: int) -> ResponseReturnValue:
    """What is gone already was deleted too, perhaps by the same request."""
    if ledger.find(expense_id):
        ledger.delete(_find_own(expense_id).id)
    return "", 204


@api.get("/report")
def report() -> ResponseReturnValue:
    return jsonify(report=ledger.report())


@api.get("/suggestion")
def suggest() -> ResponseReturnValue:
    question = Question.model_validate(request.args.to_dict())
    return jsonify(category=current_app.extensions["suggestions"].category(question.what))


def _represent(expense: Expense) -> Response:
    response = jsonify(expense.model_dump(mode="json"))
    response.set_etag(str(expense.version))
    return response


def _find(expense_id: int) -> Expense:
    return ledger.find(expense_id) or abort(404, "There is no such expense.")


def _find_own(expense_id: int) -> Expense:
    expense = _find(expense_id)
    if expense.entered_by != g.user.name:
        abort(403, "Only who entered an expense may change it.")
    return expense
