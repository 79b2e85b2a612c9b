"""A FastAPI service that debits accounts behind the barrier, in sagas and in two-phase commit.

DATABASE is its SQLite file. With VERSION=2, its validation demands a field that the running transfers lack.
"""

import asyncio
import contextlib
import os
import sqlite3

import synod
from fastapi import FastAPI, Request
from fastapi.exception_handlers import request_validation_exception_handler
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse
from pydantic import BaseModel

# Time between a commit and its response, in which a redeployment loses the response.
RESPONSE_DELAY_S = 0.1

app = FastAPI()


class DebitV1(BaseModel):
    transfer: int
    account: int
    amount: int


class DebitV2(DebitV1):
    currency: str


Debit = {'1': DebitV1, '2': DebitV2}[os.environ['VERSION']]


class Prepare(BaseModel, extra='allow'):
    work: list[Debit]


@contextlib.contextmanager
def transaction():
    with contextlib.closing(sqlite3.connect(os.environ['DATABASE'], timeout=60)) as db, db:
        db.execute('BEGIN IMMEDIATE')
        yield db


def book(db, debits, sign):
    for debit in debits:
        amount = sign * debit['amount']
        update = 'UPDATE accounts SET balance = balance - ? WHERE id = ? AND balance >= ?'
        if not db.execute(update, [amount, debit['account'], amount]).rowcount:
            raise synod.Decline('the account would be overdrawn')
        db.execute('INSERT INTO journal VALUES (?, ?)', [debit['transfer'], amount])
    return debits


@app.middleware('http')
async def delay_response(request, call_next):
    response = await call_next(request)
    await asyncio.sleep(RESPONSE_DELAY_S)
    return response


@app.exception_handler(RequestValidationError)
async def record_rejection(request, error):
    """Responds as FastAPI does by default, but records if the rejected debit has already been booked."""
    debit = error.body.get('work', [error.body])[0]
    with transaction() as db:
        db.execute(
            'INSERT INTO rejected SELECT transfer FROM journal WHERE transfer = ?', [debit['transfer']]
        )
    return await request_validation_exception_handler(request, error)


@app.post('/debit')
def debit(debit: Debit, request: Request):
    with transaction() as db:
        return JSONResponse(*synod.Barrier(db).action(request.headers, lambda: book(db, [dict(debit)], 1)))


@app.post('/refund')
def refund(request: Request):
    with transaction() as db:
        return JSONResponse(*synod.Barrier(db).compensation(request.headers, lambda done: book(db, done, -1)))


@app.post('/prepare')
def prepare(body: Prepare):
    with transaction() as db:
        return JSONResponse(*synod.Barrier(db).prepare(body.model_dump(), lambda work: book(db, work, 1)))


@app.post('/commit')
def commit(body: dict):
    with transaction() as db:
        return JSONResponse(*synod.Barrier(db).commit(body, lambda _: None))


@app.post('/abort')
def abort(body: dict):
    with transaction() as db:
        return JSONResponse(*synod.Barrier(db).abort(body, lambda work: book(db, work, -1)))


@app.get('/prepared')
def prepared():
    with transaction() as db:
        return JSONResponse(*synod.Barrier(db).prepared())


with transaction() as first:
    synod.Barrier(first).create_table()
