"""Fixtures: one cluster for all tests, and the programs that run against it."""

from __future__ import annotations

import json
import os
import shutil
import sys
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

import pytest
from rig import JAVA_GUIDE, PAGES, ROOT, Cluster, Programs, blocks, run

BINARY = Path(os.environ.get("DRACHMA_BIN", ROOT / "target/debug/drachma"))
TYPESCRIPT, DRIVERS = ROOT / "clients/typescript", ROOT / "clients/tests/drivers"
for variable in [name for name in os.environ if name.startswith("DRACHMA_")]:
    del os.environ[variable]


@pytest.fixture(scope="session")
def configured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(BINARY, tmp_path_factory.mktemp("cluster"))
    yield cluster
    cluster.stop()


@pytest.fixture(scope="session")
def cluster(configured: Cluster, programs: Programs) -> Cluster:
    """It starts after the programs are built, so that no compiler delays its heartbeats."""
    configured.start()
    return configured


@pytest.fixture(scope="session")
def programs(configured: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Programs:
    """The command that runs each page, and each language's driver. Those whose tools are missing are left out."""
    rust = BINARY.parent / "examples/cases-driver"
    programs: Programs = {"rs": [rust]} if rust.exists() else {}
    for language, build in [("ts", typescript), ("go", go), ("python", python), ("java", java), ("sh", shell)]:
        pages = [page for page in PAGES if PAGES[page] == language]
        sources = {page: configured.with_own_ports(blocks(page, language)) for page in pages}
        for driver in DRIVERS.glob(f"driver.{language[:2]}"):
            sources[language] = driver.read_text()
        commands = build(tmp_path_factory.mktemp(language), list(sources.values()))
        programs |= dict(zip(sources, commands, strict=False))
    return programs | {"python-blocking": [*programs["python"], "--blocking"]}


def write(project: Path, name: str, sources: list[str]) -> list[Path]:
    files = [project / name.format(index) for index in range(len(sources))]
    for file, source in zip(files, sources, strict=True):
        file.parent.mkdir(exist_ok=True)
        file.write_text(source)
    return files


def typescript(project: Path, sources: list[str]) -> list[list[str | Path]]:
    if not (shutil.which("node") and (TYPESCRIPT / "dist").exists()):
        return []
    files = write(project, "{}.mts", sources)
    (project / "node_modules").mkdir()
    (project / "node_modules/drachma").symlink_to(TYPESCRIPT)
    (project / "node_modules/@types").symlink_to(TYPESCRIPT / "node_modules/@types")
    options = {"rootDir": "."}
    config = {"extends": str(TYPESCRIPT / "test/tsconfig.json"), "compilerOptions": options, "include": ["*.mts"]}
    (project / "tsconfig.json").write_text(json.dumps(config | {"exclude": []}))
    run(TYPESCRIPT / "node_modules/.bin/tsc", cwd=project)
    return [["node", file] for file in files]


def go_module(project: Path) -> None:
    """Installs the client as its README says, and checks the format of the project's files."""
    run("bash", "-ec", blocks("clients/go/README.md", "sh").replace("/path/to/drachma", str(ROOT)), cwd=project)
    assert run("gofmt", "-d", ".", cwd=project) == ""


def go(project: Path, sources: list[str]) -> list[list[str | Path]]:
    if not shutil.which("go"):
        return []
    files = write(project, "p{}/main.go", sources)
    go_module(project)
    run("go", "build", "-o", "bin/", "./...", cwd=project, CGO_ENABLED="0")
    return [[project / "bin" / file.parent.name] for file in files]


def python(project: Path, sources: list[str]) -> list[list[str | Path]]:
    return [[sys.executable, file] for file in write(project, "p{}.py", sources)]


def java(project: Path, sources: list[str]) -> list[list[str | Path]]:
    generator = find_spec("openapi_generator_cli")
    if not (generator and shutil.which("javac")):
        return []
    # The generator's own archive contains Jackson, and all annotations but one.
    jar = Path(generator.origin).with_name("openapi-generator.jar")
    generate = blocks(JAVA_GUIDE, "sh").replace("openapi-generator-cli", f"java -jar {jar}")
    (project / "openapi.json").symlink_to(ROOT / "services/http/openapi.json")
    run("bash", "-ec", generate, cwd=project)
    missing = (
        "package javax.annotation; public @interface Generated { String value(); String date(); String comments(); }"
    )
    files = write(project, "Pay.java", sources) + write(project, "Generated.java", [missing])
    run("javac", "-cp", jar, "-d", "classes", *files, *project.glob("client/src/main/java/**/*.java"), cwd=project)
    return [["java", "-cp", f"{project}/classes:{jar}", "Pay"]]


def shell(project: Path, sources: list[str]) -> list[list[str | Path]]:
    if not (shutil.which("curl") and shutil.which("jq")):
        return []
    return [["bash", "-euo", "pipefail", file] for file in write(project, "{}.sh", sources)]
