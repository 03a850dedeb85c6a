#!/usr/bin/env python3
"""Proves that the simulators can fail: plants one-line faults in a copy of the source, one at a time.

Usage: scripts/plant-faults.py [--check] [NAME...]

tests/simulator/planted-faults.toml has the faults. Each names a seed that must fail with the fault and pass
without it. A change of the product can shift a seed's path, so the following seeds are tried too.
--check only confirms that each fault's line still exists. The copy and its build stay in target/planted.
"""

import json
import os
import shutil
import subprocess
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
WORK = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "planted"
SOURCE = WORK / "source"


@dataclass(frozen=True)
class Simulator:
    package: str
    test: str
    seeds: int


SIMULATORS = {
    "lives": Simulator("simulator", "a_few_lives_keep_their_promises", 30),
    "plan": Simulator("backup", "simulation::reconcilers_keep_their_promises", 1000),
}


@dataclass(frozen=True)
class Fault:
    name: str
    file: str
    line: str
    planted: str
    simulator: str
    seed: int
    message: str


def copy_source() -> None:
    """Leaves unchanged files alone, so that they are not compiled again."""
    names = subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True).split("\0")
    for name in names:
        original, copy = ROOT / name, SOURCE / name
        if original.is_file() and not (copy.exists() and copy.read_bytes() == original.read_bytes()):
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(original, copy)


def build(simulator: Simulator) -> Path:
    command = ["cargo", "test", "--quiet", "--locked", "--no-run", "--lib", "--profile", "ci", "--package", simulator.package]
    environment = os.environ | {"CARGO_TARGET_DIR": str(WORK / "target"), "CARGO_INCREMENTAL": "1"}
    environment.pop("RUSTC_WORKSPACE_WRAPPER", None)
    output = subprocess.check_output([*command, "--message-format", "json-render-diagnostics"], cwd=SOURCE, env=environment)
    return next(Path(path) for line in output.splitlines() if (path := json.loads(line).get("executable")))


def failure(program: Path, simulator: Simulator, seed: int) -> str | None:
    environment = os.environ | {"SIM_SEED": str(seed), "SIM_COUNT": "1"}
    run = subprocess.run([program, simulator.test], env=environment, capture_output=True, text=True)
    if "running 1 test" not in run.stdout:
        sys.exit(f"{program} has no test {simulator.test}")
    return run.stdout + run.stderr if run.returncode else None


def find(fault: Fault, sound: Path) -> int | None:
    """Returns the first seed that reports the fault, and passes with the sound program."""
    simulator, file = SIMULATORS[fault.simulator], SOURCE / fault.file
    original = file.read_text()
    file.write_text(original.replace(fault.line, fault.planted))
    try:
        program = build(simulator)
    finally:
        file.write_text(original)
    for seed in range(fault.seed, fault.seed + simulator.seeds):
        if fault.message in (failure(program, simulator, seed) or "") and not failure(sound, simulator, seed):
            return seed
    return None


def main() -> None:
    listed = tomllib.loads((ROOT / "tests/simulator/planted-faults.toml").read_text())
    names = [it for it in sys.argv[1:] if it != "--check"]
    if unknown := set(names) - set(listed):
        sys.exit(f"unknown faults: {', '.join(sorted(unknown))}\n\n{__doc__}")
    faults = [Fault(name, **fields) for name, fields in listed.items() if name in names or not names]
    for fault in faults:
        if (ROOT / fault.file).read_text().count(fault.line) != 1:
            sys.exit(f"{fault.name}: {fault.file} must have `{fault.line}` once. Update tests/simulator/planted-faults.toml")
    if "--check" in sys.argv:
        return
    copy_source()
    sound = {it: Path(shutil.copy(build(SIMULATORS[it]), WORK / it)) for it in {fault.simulator for fault in faults}}
    missed = []
    for fault in faults:
        seed = find(fault, sound[fault.simulator])
        print(f"{fault.name}: {'MISSED' if seed is None else f'found by seed {seed}'}", flush=True)
        if seed is None:
            missed.append(fault.name)
    if missed:
        sys.exit(f"no seed has found: {', '.join(missed)}")


if __name__ == "__main__":
    main()
