"""RQ: a real worker, with results, a dependency, a later job and a retry. ../cluster explains the rounds."""

import itertools
import os
import subprocess
import sys
import time
from datetime import timedelta
from uuid import uuid4

import redis
from redis.backoff import ConstantBackoff
from rq import Queue, Retry, Worker


def connect(url):
    return redis.Redis.from_url(url, retry=redis.retry.Retry(ConstantBackoff(0.05), 600))


def wait_for(job, status):
    deadline = time.monotonic() + 30
    while job.get_status() != status:
        assert time.monotonic() < deadline, f"{job.description} is {job.get_status()}, not {status}"
        time.sleep(0.02)


def run_round(queue, is_calm):
    jobs = [queue.enqueue("operator.mul", number, 2) for number in range(3)]
    # These use WATCH or the scheduler, which RQ does not repeat after a lost connection.
    if is_calm:
        jobs.append(queue.enqueue("operator.mul", 3, 2, depends_on=jobs[-1]))
        jobs.append(queue.enqueue_in(timedelta(milliseconds=1), "operator.mul", 4, 2))
        failing = queue.enqueue("operator.truediv", 1, 0, retry=Retry(max=1))
        wait_for(failing, "failed")
        failing.refresh()
        assert failing.retries_left == 0 and failing in queue.failed_job_registry
        assert "ZeroDivisionError" in failing.latest_result().exc_string
    for number, job in enumerate(jobs):
        wait_for(job, "finished")
        assert job.return_value() == 2 * number
        assert not is_calm or len(job.results()) == 1


def main():
    queue = Queue(f"rq-{uuid4()}", connection=connect(os.environ["REDIS_URL"]))
    worker = subprocess.Popen([sys.executable, __file__, queue.name], stdin=subprocess.DEVNULL, stdout=sys.stderr)
    try:
        for line in itertools.chain(["calm"], sys.stdin):
            run_round(queue, line.strip() == "calm")
            print("round done", flush=True)
    finally:
        worker.terminate()


if __name__ == "__main__":
    if sys.argv[1:]:
        url = os.environ.get("WORKER_URL", os.environ["REDIS_URL"])
        Worker(sys.argv[1:], connection=connect(url)).work(with_scheduler=True, logging_level="WARNING")
    else:
        main()
