"""Celery: a real worker, with Redis as the broker and for the results."""

import os
import subprocess
import sys
import time
from uuid import uuid4

from celery import Celery, chord, group

url = os.environ["REDIS_URL"]
app = Celery(broker=url, backend=url)
# A queue of its own: another program may use the server.
app.conf.task_default_queue = os.environ.setdefault("QUEUE", f"celery-{uuid4()}")
# In a partitioned cluster, a tag such as {celery} puts all keys into one slot.
if tag := os.environ.get("TAG"):
    app.conf.broker_transport_options = {"global_keyprefix": tag}
    app.conf.result_backend_transport_options = {"global_keyprefix": tag}


@app.task(name="add")
def add(a, b):
    return a + b


@app.task(name="total")
def total(numbers):
    return sum(numbers)


@app.task(name="fail_once", bind=True)
def fail_once(self):
    if self.request.retries == 0:
        raise self.retry(countdown=0.1)
    return self.request.retries


@app.task(name="fail")
def fail():
    raise ValueError("on purpose")


def check():
    results = [add.delay(i, i) for i in range(50)]
    retried = fail_once.delay()
    start = time.monotonic()
    later = add.apply_async((1, 2), countdown=1)

    assert [result.get(timeout=20) for result in results] == [2 * i for i in range(50)]
    assert retried.get(timeout=10) == 1
    assert group(add.s(i, 1) for i in range(5))().get(timeout=10) == [1, 2, 3, 4, 5]
    assert chord(add.s(i, 1) for i in range(10))(total.s()).get(timeout=10) == 55
    assert isinstance(fail.delay().get(timeout=10, propagate=False), ValueError)
    assert later.get(timeout=10) == 3
    assert time.monotonic() - start >= 1
    assert app.control.ping(timeout=5, limit=1), "the worker does not answer"


if sys.argv[1:] == ["worker"]:
    app.worker_main(["worker", "--concurrency=2", "--loglevel=WARNING"])
else:
    worker = subprocess.Popen([sys.executable, __file__, "worker"])
    try:
        check()
    finally:
        worker.terminate()
        worker.wait(timeout=10)
