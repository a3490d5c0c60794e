#!/usr/bin/env python3
"""Builds the files of a release into target/artifacts: `make dist`.

    packaging/dist.py [TARGET ...]

Without targets, it builds both architectures of this machine's system. Linux cannot build for macOS, because that needs
Apple's SDK. Files that are in target/artifacts already, such as those from a Mac, are included in the checksums and in
the Homebrew formula.

Needs rustup and Python 3 with venv. Installs Zig, cargo-zigbuild and cargo-cyclonedx below target/dist-tools. The Debian
packages need dpkg-dev and the images need Docker. Without these they are skipped, which is an error if CI is set.
"""

import gzip
import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
OUT = ROOT / "target/artifacts"
STAGE = ROOT / "target/dist-stage"
TOOLS = ROOT / "target/dist-tools"
VERSION = re.search(r'^version = "(.*)"$', (ROOT / "Cargo.toml").read_text(), re.M)[1]
REPOSITORY = "https://github.com/" + os.environ.get("GITHUB_REPOSITORY", "OWNER/lally")

# The system of each target, and the name of its architecture in Debian and Docker.
TARGETS = {
    "x86_64-unknown-linux-musl": ("Linux", "amd64"),
    "aarch64-unknown-linux-musl": ("Linux", "arm64"),
    "x86_64-apple-darwin": ("Darwin", "amd64"),
    "aarch64-apple-darwin": ("Darwin", "arm64"),
}
HOST = (platform.system(), "amd64" if platform.machine() == "x86_64" else "arm64")


def run(*argv, **env):
    """Runs a command and returns its output. Exits if it fails."""
    env = {**os.environ, "PATH": f"{TOOLS}/bin:{os.environ['PATH']}", **env}
    done = subprocess.run(argv, cwd=ROOT, env=env, text=True, stdout=subprocess.PIPE)
    if done.returncode:
        sys.exit(f"{done.stdout}error: {' '.join(map(str, argv))}: exit code {done.returncode}")
    return done.stdout


def can_build(what, *probe):
    if shutil.which(probe[0]) and subprocess.run(probe, capture_output=True).returncode == 0:
        return True
    print(f"SKIPPED: {what}, because `{' '.join(probe)}` fails", file=sys.stderr)
    if os.environ.get("CI"):
        sys.exit(1)
    return False


def new_directory(path):
    shutil.rmtree(path, ignore_errors=True)
    path.mkdir(parents=True)
    return path


def sha256(path):
    return hashlib.sha256(path.read_bytes()).hexdigest()


def release_notes():
    """The section of the changelog for this version."""
    pattern = rf"^## \[{re.escape(VERSION)}\].*?\n(.*?)(?=^## |\Z)"
    section = re.search(pattern, (ROOT / "CHANGELOG.md").read_text(), re.M | re.S)
    if not section:
        sys.exit(f"error: CHANGELOG.md has no section `## [{VERSION}]`; add one")
    return section[1].strip() + "\n"


def install_tools():
    if HOST[0] == "Linux":
        run(sys.executable, "-m", "venv", TOOLS)
        run("pip", "install", "--quiet", "--disable-pip-version-check", "-r", "packaging/dist-requirements.txt")
    run("cargo", "install", "--quiet", "--debug", "--locked", "--root", TOOLS, "cargo-cyclonedx@0.5.10")


def build_binary(target):
    run("rustup", "target", "add", target)
    # Zig is the C compiler and the linker. It comes with musl for both architectures.
    build = "zigbuild" if HOST[0] == "Linux" else "build"
    run("cargo", build, "--profile", "dist", "--locked", "--bin", "lally", "--target", target,
        CARGO_PROFILE_DIST_DEBUG="false", CARGO_PROFILE_DIST_STRIP="symbols")
    return ROOT / "target" / target / "dist/lally"


def write_sbom(target):
    """Lists the crates of a binary, as CycloneDX. Build dependencies are included, because Lua comes from one."""
    name = f"lally-{VERSION}-{target}.cdx"
    run("cargo", "cyclonedx", "--format", "json", "--spec-version", "1.5", "--target", target,
        "--override-filename", name)
    written = ROOT / f"{name}.json"
    (OUT / written.name).write_text(written.read_text().replace(str(ROOT), "/lally"))
    # It also writes one for each of the other crates of the workspace.
    for file in [written, *(ROOT / "src").rglob(written.name)]:
        file.unlink()


def third_party_licenses(target):
    """The licenses of the crates in a binary and of the C code in them. Most require that they come with it."""
    tree = run("cargo", "tree", "--locked", "--package", "lally", "--edges", "no-dev,no-proc-macro", "--prefix", "none",
               "--target", target)
    used = set(re.findall(r"^(\S+) v(\S+)", tree, re.M))
    crates = json.loads(run("cargo", "metadata", "--locked", "--format-version", "1", "--filter-platform", target))
    index, users = [], {}
    for crate in crates["packages"]:
        if crate["source"] and (crate["name"], crate["version"]) in used:
            index.append(f"{crate['name']} {crate['version']}: {crate['license']}, {crate['repository']}\n")
            for file in sorted(Path(crate["manifest_path"]).parent.rglob("*")):
                if file.is_file() and re.match("licen[cs]e|copying|copyright|notice", file.name, re.I):
                    users.setdefault(file.read_text(errors="replace"), set()).add(crate["name"])
    if target.endswith("musl"):
        users[next(TOOLS.glob("lib/*/site-packages/ziglang/lib/libc/musl/COPYRIGHT")).read_text()] = {"musl"}
    return "".join(index + [f"\n==== {', '.join(sorted(names))}\n\n{text}" for text, names in users.items()])


def write_archive(target, binary, native):
    """Returns the directory that is in the archive. `native` is a binary that runs on this machine."""
    tree = new_directory(STAGE / f"lally-{VERSION}-{target}")
    for file in [binary, ROOT / "README.md", ROOT / "CHANGELOG.md", ROOT / "LICENSE"]:
        shutil.copy(file, tree)
    (tree / "THIRD-PARTY-LICENSES").write_text(third_party_licenses(target))
    run("packaging/manuals", native, tree / "share")

    def normalized(member):
        member.uid = member.gid = 0
        member.uname = member.gname = "root"
        member.mode = 0o755 if member.mode & 0o100 else 0o644
        member.mtime = int(os.environ["SOURCE_DATE_EPOCH"])
        return member

    with gzip.GzipFile(OUT / f"{tree.name}.tar.gz", "wb", mtime=0) as packed:
        with tarfile.open(fileobj=packed, mode="w") as archive:
            archive.add(tree, tree.name, filter=normalized)
    return tree


def write_image(architecture, tree):
    context = new_directory(STAGE / "image")
    (context / "data/lally").mkdir(mode=0o700, parents=True)
    shutil.copytree(tree, context / "archive")
    shutil.copy("/etc/ssl/certs/ca-certificates.crt", context)
    image = f"lally:{VERSION}"
    run("docker", "build", "--quiet", "--platform", f"linux/{architecture}", "--build-arg", "BASE=release",
        "--label", f"org.opencontainers.image.source={REPOSITORY}",
        "--file", "packaging/Dockerfile", "--tag", image, context,
        DOCKER_BUILDKIT="1", BUILDX_NO_DEFAULT_ATTESTATIONS="1")
    saved = OUT / f"lally-{VERSION}-image-{architecture}.tar"
    run("docker", "save", "--output", saved, image)
    run("gzip", "-nf", saved)


def write_formula():
    """The Homebrew formula, for the archives that exist."""
    lines = []
    for system, on_system in [("Darwin", "on_macos"), ("Linux", "on_linux")]:
        downloads = []
        for target, (its_system, architecture) in TARGETS.items():
            archive = OUT / f"lally-{VERSION}-{target}.tar.gz"
            if its_system == system and archive.exists():
                downloads += [
                    f"    {'on_intel' if architecture == 'amd64' else 'on_arm'} do",
                    f'      url "{REPOSITORY}/releases/download/v{VERSION}/{archive.name}"',
                    f'      sha256 "{sha256(archive)}"',
                    "    end",
                ]
        lines += [f"  {on_system} do", *downloads, "  end"] if downloads else []
    formula = (ROOT / "packaging/homebrew/lally.rb.in").read_text()
    values = {"REPOSITORY": REPOSITORY, "VERSION": VERSION, "DOWNLOADS": "\n".join(lines)}
    (OUT / "lally.rb").write_text(re.sub(r"@(\w+)@", lambda name: values[name[1]], formula))


def main():
    possible = [target for target in TARGETS if TARGETS[target][0] == HOST[0]]
    targets = sys.argv[1:] or possible
    if not targets or not set(targets) <= set(possible):
        sys.exit(f"{__doc__}\nThis machine can build: {' '.join(possible)}")
    if os.environ.get("GITHUB_REF_TYPE") == "tag" and os.environ["GITHUB_REF_NAME"] != f"v{VERSION}":
        sys.exit(f"error: the tag is {os.environ['GITHUB_REF_NAME']}, but Cargo.toml has version {VERSION}")
    OUT.mkdir(parents=True, exist_ok=True)
    (OUT / "RELEASE-NOTES.md").write_text(release_notes())
    os.environ["SOURCE_DATE_EPOCH"] = run("git", "log", "-1", "--format=%ct").strip()
    os.umask(0o022)
    with_packages = HOST[0] == "Linux" and can_build("the Debian packages", "dpkg-shlibdeps", "--version")
    with_images = HOST[0] == "Linux" and can_build("the container images", "docker", "info")
    install_tools()
    native = build_binary(next(target for target in possible if TARGETS[target] == HOST))
    # This machine's architecture comes last, so that its image keeps the tag.
    for target in sorted(targets, key=lambda target: TARGETS[target] == HOST):
        architecture = TARGETS[target][1]
        tree = write_archive(target, build_binary(target), native)
        write_sbom(target)
        if with_packages:
            run("packaging/debian/build", tree, OUT, "-Zxz", DEB_HOST_ARCH=architecture)
        if with_images:
            write_image(architecture, tree)
    write_formula()
    files = sorted(file for file in OUT.iterdir() if file.name != "SHA256SUMS")
    (OUT / "SHA256SUMS").write_text("".join(f"{sha256(file)}  {file.name}\n" for file in files))
    for file in files:
        print(f"{file.stat().st_size:>12,}  {file.relative_to(ROOT)}")


if __name__ == "__main__":
    main()
