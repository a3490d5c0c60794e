"""The instructions, allocations and system calls of a request, beside Valkey. A busy machine hardly changes them.

Both keep a log that is synced every second, and serve with one thread. A shape such as 50x16 means 50 connections that each send
16 requests at once. There are 4,000 keys of each type. A count is the lower of two slices, a time the median of five.

Under callgrind: user-space instructions, allocations, atomic operations, system calls (without reads of the clock), and the
misses of a simulated cache (code: 32 KiB, data: 1 MiB). Instructions alone mislead: an atomic operation or a miss costs dozens.
  - The server is stopped while the clients send, so it always finds the same batch.
  - Its monotonic clock runs 500 times slower. Otherwise it would take valgrind for a hung disk or a slow script.
    So periodic work (compaction, anti-entropy, dropping tombstones) is not counted. Nor is Valkey's cron.
  - Callgrind writes its counts whenever the server accepts a connection. That marks the slices.
Without callgrind, on one core with the client: log bytes, voluntary context switches, and CPU time with the kernel.
The last two do depend on the machine.

Needs Linux on x86_64, valgrind, cc, objcopy, and binaries that have symbols and use glibc. BullMQ needs node.
"""

import collections
import contextlib
import hashlib
import itertools
import json
import os
import pathlib
import random
import re
import signal
import statistics
import struct
import subprocess
import sys
import tempfile
import time

from harness import Connection, Error, Process, becomes_true, encode, free_port, spawn, version, wait_until

NEEDS = ["valgrind", "vgdb", "cc", "objcopy", "chrt"]
OPTIONS = {"valkey": ("valkey-server", "valkey-server", "the program"), "only": ("", "^[GS]ET 50x16", "a pattern for the names of rows"),
           "node-modules": ("", "", "a folder that has bullmq; without it, that row is left out"),
           "json": ("", "", "a file that gets all counts"), "keep": ("", "", "an existing folder for the profile of each row")}
KEYS, VALUE = 4000, "v" * 100
BUCKET = """
local second = tonumber(redis.call('TIME')[1])
local held = redis.call('HMGET', KEYS[1], 'left', 'seen')
local left = math.min(50, (tonumber(held[1]) or 50) + second - (tonumber(held[2]) or second))
local taken = left >= 1 and 1 or 0
redis.call('HSET', KEYS[1], 'left', left - taken, 'seen', second)
redis.call('EXPIRE', KEYS[1], 3600)
return taken"""
COMPUTE = """
local sum, parts = 0, {}
for i = 1, 100 do sum = (sum * 31 + i) % 1009 end
for i = 1, 10 do table.insert(parts, string.sub(ARGV[1], i, math.max(i, 5))) end
return sum + #table.concat(parts)"""
SHA = {it: hashlib.sha1(it.encode()).hexdigest() for it in (BUCKET, COMPUTE, "return 1")}
ALL, BOTH, FEWER = [(1, 1), (50, 1), (50, 16)], [(50, 1), (50, 16)], [(50, 1), (10, 16)]
# The commands of one request, from a key number and a random number. And the shapes.
LOADS = {
    "GET": (lambda k, r: [f"GET key:{k:012}"], ALL),
    "SET": (lambda k, r: [f"SET key:{k:012} {VALUE}"], ALL),
    "SET EX": (lambda k, r: [f"SET ttl:{k:012} {VALUE} EX 3600"], BOTH),
    "INCR": (lambda k, r: [f"INCR num:{k:012}"], BOTH),
    "HSET 1 of 10": (lambda k, r: [f"HSET map:{k:012} field{r % 10} value-{r % 9999:04}"], BOTH),
    "LPUSH+RPOP": (lambda k, r: [f"LPUSH queue {VALUE}", "RPOP queue"], BOTH),
    "ZADD 1 of 4000": (lambda k, r: [f"ZADD board {r} member:{k:09}"], BOTH),
    "XADD": (lambda k, r: [f"XADD events * body {VALUE}"], BOTH),
    "MULTI of 3": (lambda k, r: ["MULTI", f"SET key:{k:012} {VALUE}", f"INCR num:{k:012}", f"GET ttl:{k:012}", "EXEC"], FEWER),
    "Lua return 1": (lambda k, r: [f"EVALSHA {SHA['return 1']} 0"], BOTH),
    "Lua bucket": (lambda k, r: [f"EVALSHA {SHA[BUCKET]} 1 lim:{k:012}"], FEWER),
    "Lua compute": (lambda k, r: [f"EVALSHA {SHA[COMPUTE]} 0 abcdefghijkl"], FEWER),
}
# On three nodes: the load, and the node that Lally's clients call. Those of Valkey call its primary.
CLUSTER = {"3n SET": ("SET", 0), "3n INCR": ("INCR", 0), "3n forwarded GET": ("GET", 1), "3n forwarded SET": ("SET", 1)}
BULLMQ = """
const { Queue, Worker } = require('bullmq'), connection = { host: '127.0.0.1', port: +process.argv[1] };
const queue = new Queue('q', { connection });
let open = 0;
setTimeout(() => process.exit(1), 240000);
new Worker('q', async () => {}, { connection, concurrency: 50 }).on('completed', () => --open || console.log('done'));
require('readline').createInterface({ input: process.stdin }).on('line', (line) => {
  let unsent = (open = +line);
  for (let i = 0; i < 50; i++) (async () => { while (unsent-- > 0) await queue.add('j', { i }, { removeOnComplete: true }); })();
});"""
SLOW_CLOCK = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
enum { SLOWER = 500, G = 1000000000 };
static volatile long never, *since = &never;
static long (*real)(long, ...);
#define REAL (real ?: (real = dlsym(RTLD_NEXT, "syscall")))
static long nanos(struct timespec *t) { return t->tv_sec * G + t->tv_nsec; }
static struct timespec spec(long n) { return (struct timespec){n / G, n % G}; }
__attribute__((constructor)) static void begin(void) {
  since = mmap(0, 8, PROT_READ, MAP_SHARED, open(getenv("SLOW_SINCE"), O_RDONLY), 0);
  /* prctl(PR_GET_AUXV) has to fail: it shows rustix a vDSO that valgrind has unmapped, and Lally would crash. */
  struct sock_filter rules[] = {
    {BPF_LD | BPF_ABS, 0, 0, 0}, {BPF_JMP | BPF_JEQ, 0, 3, SYS_prctl}, {BPF_LD | BPF_ABS, 0, 0, 16}, {BPF_JMP | BPF_JEQ, 0, 1, 0x41555856},
    {BPF_RET, 0, 0, SECCOMP_RET_ERRNO | 22}, {BPF_RET, 0, 0, SECCOMP_RET_ALLOW}};
  prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
  prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){6, rules});
}
int clock_gettime(clockid_t id, struct timespec *t) {
  long failed;
  __asm__ volatile("syscall" : "=a"(failed) : "a"((long)SYS_clock_gettime), "D"((long)id), "S"(t) : "rcx", "r11", "memory");
  if (id == CLOCK_MONOTONIC && *since && nanos(t) > *since) *t = spec(*since + (nanos(t) - *since) / SLOWER);
  return failed ? -1 : 0;
}
int epoll_wait(int fd, void *events, int most, int ms) {
  return REAL(SYS_epoll_wait, fd, events, most, *since && ms > 0 && ms < 1000000 ? ms * SLOWER : ms);
}
long syscall(long number, long a, long op, long c, struct timespec *t, long e, long f) {
  struct timespec later;
  if (number == SYS_futex && *since && (op & 383) == 0 && t) later = spec(nanos(t) * SLOWER), t = &later;
  if (number == SYS_futex && *since && (op & 383) == 9 && t && nanos(t) > *since)
    later = spec(*since + (nanos(t) - *since) * SLOWER), t = &later;
  return REAL(number, a, op, c, t, e, f);
}"""
EVENTS = {"Ir": "instructions", "Ge": "atomics", "sysCount": "syscalls", "I1mr": "code misses", "DLmr": "data misses", "DLmw": "data misses"}
ALLOCATES = re.compile(r"(mi_|je_)?(m|z|c|re|r)alloc(x|_aligned)?(_with_usize)?$")
READS_CLOCK = re.compile(r"clock_gettime|gettimeofday|^time(_syscall)?$")


class Client(Connection):
    """An error or a nil reply raises `OSError`: the request has not done what is to be counted."""

    def read(self):
        reply = super().read()
        if reply is None or isinstance(reply, Error):
            raise OSError(f"unexpected reply: {reply}")
        return reply

    def call(self, *commands):
        return self.send(commands)[-1]


def read_profile(text):
    """The totals in files of callgrind."""
    counts, function, callee, is_call = collections.Counter(), "", "", False
    for line in text.splitlines():
        if line.startswith("fn="):
            function, reads_clock = line[3:], READS_CLOCK.search(line[3:])
        elif line.startswith("cfn="):
            callee = line[4:]
        elif line.startswith("calls="):
            is_call = True
            if ALLOCATES.match(callee) and not function.startswith(("mi_", "_mi_", "je_")) and function != "realloc":
                counts["allocations"] += int(line[6:].split()[0])
        elif line.startswith("events:"):
            events = line.split()
        elif line.startswith("totals:"):
            for event, number in zip(events, line.split()):
                if event in EVENTS:
                    counts[EVENTS[event]] += int(number)
        elif line.startswith("0x"):
            if reads_clock and not is_call:
                reads = int(dict(zip(events, line.split())).get("sysCount", 0))
                counts.update({"clock reads": reads, "syscalls": -reads})
            is_call = False
    return counts


class Server(Process):
    def __init__(self, group, first):
        super().__init__(group.stack)
        self.grpc, self.is_counted, self.markers = free_port(), group.is_counted, []
        if group.side == "lally":
            flags = (f"--redis-port {self.port} --http-port {free_port()} --grpc-port {self.grpc} --max-memory 1GiB "
                     "--worker-threads 1 --request-timeout 10s --failover-timeout 5s --anti-entropy-interval 1h").split()
            flags += ["--seed-node", f"127.0.0.1:{first.grpc}"] if first else []
            flags += group.options.node_option
        else:
            flags = (f"--port {self.port} --bind 127.0.0.1 --appendonly yes --appendfsync everysec --auto-aof-rewrite-percentage 0 "
                     "--enable-debug-command local --slowlog-log-slower-than 9000000 --repl-diskless-sync-delay 0 --save").split() + [""]
            flags += ["--replicaof", "127.0.0.1", str(first.port)] if first else []
        argv, env = [group.scratch / "lally" if group.side == "lally" else group.options.valkey, *flags], dict(os.environ)
        if self.is_counted:
            env |= {"LD_PRELOAD": str(group.scratch / "slow.so"), "SLOW_SINCE": str(group.dir / "since")}
            # Callgrind would count each byte of `rep stosb` and `rep movsb` as an instruction.
            env["GLIBC_TUNABLES"] = ":".join(f"glibc.cpu.x86_rep_{it}_threshold=99999999" for it in ("stosb", "movsb"))
            argv[:0] = ("valgrind --tool=callgrind --instr-atstart=no --collect-bus=yes --collect-systime=yes --dump-before=accept4 "
                        "--dump-instr=yes --dump-line=no --compress-pos=no --compress-strings=no --separate-recs=1 "
                        "--cache-sim=yes --I1=32768,8,64 --D1=32768,8,64 --LL=1048576,16,64 "
                        f"--callgrind-out-file=counts --vgdb-prefix={self.dir}/vgdb").split()
        else:  # It does not interrupt the client, so it finds whole batches here, too.
            argv[:0] = ["chrt", "--batch", "0"]
        self.argv = argv
        self.start(env=env)
        self.wait_until_ready(lambda: Client(self).send(["DBSIZE"]))
        self.client, self.before, self.marking = Client(self), collections.Counter(), collections.Counter()

    def of_threads(self, *names):
        for thread in pathlib.Path(f"/proc/{self.process.pid}/task").iterdir():
            with contextlib.suppress(OSError):
                yield thread.name, "".join((thread / it).read_text() for it in names)

    def has_idle_standby(self):
        """Whether Lally's spare thread waits: in a futex, with a relative timeout."""
        return any(re.match(r"lally-worker\n202 \S+ 0x80 \S+ 0x[^0]", it) for _, it in self.of_threads("comm", "syscall"))

    @contextlib.contextmanager
    def stopped(self):
        if self.is_counted:
            os.kill(self.process.pid, signal.SIGSTOP)
            os.waitpid(self.process.pid, os.WUNTRACED)
        yield
        if self.is_counted:
            os.kill(self.process.pid, signal.SIGCONT)

    def take_counts(self):
        """What it has used since the last call."""
        if self.is_counted:
            self.markers.append(Client(self))
            self.markers[-1].call("PING")
            self.markers[-1].call("PING")
            files = list(self.dir.glob("counts.*"))
            self.profile = "".join(it.read_text() for it in files)
            for file in files:
                file.unlink()
            return read_profile(self.profile) - self.marking
        now, counts = collections.Counter(), collections.Counter()
        now["log bytes", 0] = sum(it.stat().st_size for it in self.dir.rglob("*") if it.suffix in (".log", ".aof"))
        for thread, text in self.of_threads("schedstat", "status"):
            now["cpu us", thread] = int(text.split()[0]) / 1000
            now["switches", thread] = int(re.search(r"\nvoluntary_ctxt_switches:\s+(\d+)", text)[1])
        for (kind, _), used in (now - self.before).items():
            counts[kind] += used
        self.before = now
        return counts


class Group:
    """One or three servers of one side, with their data."""

    def __init__(self, stack, options, scratch, side, size, is_counted):
        self.stack, self.options, self.scratch, self.side, self.is_counted = stack, options, scratch, side, is_counted
        self.dir, self.worker, self.random = pathlib.Path(tempfile.mkdtemp(dir=scratch)), None, random.Random(1)
        (self.dir / "since").write_bytes(bytes(8))
        first = Server(self, None)
        self.servers = [first, *(Server(self, first) for _ in range(size - 1))]
        wait_until(f"the replicas of {side} follow", lambda: first.client.call("SET ready 1", f"WAIT {size - 1} 500") == size - 1, 90)
        if is_counted:
            if side == "lally" and not becomes_true(lambda: all(it.has_idle_standby() for it in self.servers), 40):
                print("warning: no idle standby thread; a second thread may serve", file=sys.stderr)
            with open(self.dir / "since", "r+b") as since:
                since.write(struct.pack("q", time.monotonic_ns()))
            for it in self.servers if side == "peer" else ():
                it.client.call("DEBUG PAUSE-CRON 1")
        self.fill(first.client, size)
        self.clients = [[Client(it) for _ in range(50)] for it in self.servers[:2]]
        for client in itertools.chain(*self.clients):
            client.call("PING")
        for it in self.servers if is_counted else ():
            argv = ["vgdb", f"--vgdb-prefix={it.dir}/vgdb", f"--pid={it.process.pid}", "--max-invoke-ms=0", "instrumentation", "on"]
            switch = spawn(self.stack, argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            wait_until("vgdb reaches the server", lambda: it.client.call(*["PING"] * 500) and switch.poll() == 0, 90)
            it.marking = min((it.take_counts() for _ in range(4)), key=lambda counts: counts["instructions"])

    def fill(self, client, size):
        makers = [LOADS[it][0] for it in ("SET", "INCR")]
        if size == 1:
            client.call(*(["SCRIPT", "LOAD", it] for it in SHA))
            fields = " ".join(f"field{it} value-0000" for it in range(10))
            makers += [LOADS[it][0] for it in ("SET EX", "ZADD 1 of 4000", "XADD", "Lua bucket")]
            makers.append(lambda k, r: [f"HSET map:{k:012} {fields}", f"LPUSH queue {VALUE}"])
        for make, first in itertools.product(makers, range(0, KEYS, 100)):
            client.call(*(it for k in range(first, first + 100) for it in make(k, self.random.randrange(10**6))))

    def send(self, load, entry, connections, depth):
        """Runs one slice, and returns the number of its requests."""
        entry = entry if self.side == "lally" else 0
        rounds = max(1, 200 // (connections * depth)) * (1 if self.is_counted else 5)
        keys, clients = itertools.cycle(self.random.sample(range(KEYS), KEYS)), self.clients[entry][:connections]
        make = LOADS[load][0]
        batch = lambda: b"".join(encode(it) for _ in range(depth) for it in make(next(keys), self.random.randrange(10**6)))
        replies = depth * len(make(0, 0))
        for batches in [[batch() for _ in clients] for _ in range(rounds)]:
            with self.servers[entry].stopped() if connections > 1 else contextlib.nullcontext():
                for client, data in zip(clients, batches):
                    client.socket.sendall(data)
            for client, _ in itertools.product(clients, range(replies)):
                client.read()
        if len(self.servers) > 1 and load != "GET":
            self.servers[0].client.call("SET ready 1", "WAIT 2 9000")
        return rounds * connections * depth

    def run_jobs(self):
        self.worker = self.worker or spawn(self.stack, ["node", "-e", BULLMQ, str(self.servers[0].port)],
                                           env=os.environ | {"NODE_PATH": self.options.node_modules},
                                           stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        jobs = 150 if self.is_counted else 300
        print(jobs, file=self.worker.stdin, flush=True)
        if not self.worker.stdout.readline():
            sys.exit("BullMQ has failed")
        return jobs


def rows_for(options, size):
    loads = {it: (it, 0) for it in LOADS} if size == 1 else CLUSTER
    for name, (load, entry) in loads.items():
        for shape in LOADS[load][1] if size == 1 else BOTH:
            yield f"{name} {shape[0]}x{shape[1]}", lambda group, how=(load, entry, *shape): group.send(*how)
    if size == 1 and options.node_modules:
        yield "BullMQ job", Group.run_jobs


def measure(options, scratch, results, size, is_counted):
    rows = [it for it in rows_for(options, size) if re.search(options.only, it[0])]
    with contextlib.ExitStack() as stack:
        if not is_counted:
            stack.callback(os.sched_setaffinity, 0, os.sched_getaffinity(0))
            os.sched_setaffinity(0, [max(os.sched_getaffinity(0))])
        groups = [Group(stack, options, scratch, side, size, is_counted) for side in ("lally", "peer") if rows]
        for name, run in rows:
            slices = collections.defaultdict(list)
            for _, group in itertools.product(range(2 if is_counted else 5), groups):
                if not is_counted or not slices[name, group.side]:
                    for server in group.servers:
                        server.take_counts()
                requests = run(group)
                each = [collections.Counter({k: n / requests for k, n in it.take_counts().items()}) for it in group.servers]
                slices[name, group.side].append(sum(each, collections.Counter()))
                for role, counts in zip(("primary", "called") if "forwarded" in name else ("primary", "replica"), each if size > 1 else ()):
                    slices[f"{name}: {role}", group.side].append(counts)
                for number, server in enumerate(group.servers if is_counted and options.keep else ()):
                    pathlib.Path(options.keep, f"{group.side}{number} {name}".replace(" ", "_")).write_text(f"{server.profile}# requests {requests}\n")
            for (row, side), counts in slices.items():
                medians = {kind: round(statistics.median_low(it[kind] for it in counts), 3) for kind in counts[-1]}
                results.setdefault(row, {}).setdefault(side, {}).update(medians)


def counts(stack, report, options):
    """Per request"""
    results, scratch, valkey = {}, pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory())), version(options.valkey)
    subprocess.run(["objcopy", "--strip-debug", options.lally, scratch / "lally"], check=True)
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", scratch / "slow.so", "-xc", "-"], input=SLOW_CLOCK, text=True, check=True)
    for size, is_counted in itertools.product((1, 3), (True, False)):
        measure(options, scratch, results, size, is_counted)
    columns = {"instructions": 0, "allocations": 1, "atomics": 1, "code misses": 0, "data misses": 1, "syscalls": 2, "log bytes": 0,
               "switches": 2, "cpu us": 1}
    report.table(f"Lally / {valkey}", "ratio", *columns, "cpu ratio")
    for name, sides in results.items():
        ours, theirs = (collections.Counter(sides[it]) for it in ("lally", "peer"))
        ratio, cpu = (f"{ours[it] / theirs[it]:.2f}" if theirs[it] and "called" not in name else "" for it in ("instructions", "cpu us"))
        report.row(name, ratio, *(f"{ours[it]:.{digits}f} / {theirs[it]:.{digits}f}" for it, digits in columns.items()), cpu)
    if options.json:
        pathlib.Path(options.json).write_text(json.dumps(results, indent=1) + "\n")


PARTS = [counts]
