"""Turns a benchmark's results into Markdown."""

from typing import TypedDict


class Figure(TypedDict):
    """One number of a table. The parts of a cell, such as thread counts, are shown as "1,027 / 2,424"."""

    table: str
    row: str
    column: str
    part: str
    samples: list[float]
    median: float | None


class Results(TypedDict):
    """The JSON file of every benchmark."""

    command: str
    commit: str
    date: str
    hardware: dict[str, object]
    setup: dict[str, object]
    complete: bool
    figures: list[Figure]
    notes: list[str]
    details: list[dict[str, object]]


def number(value: float | None) -> str:
    if value is None:
        return "-"
    decimals = 0 if value >= 100 or value == int(value) else 1 if value >= 10 else 2 if value >= 0.01 else 3
    return f"{value:,.{decimals}f}"


def table(title: str, figures: list[Figure]) -> str:
    columns = list(dict.fromkeys(figure["column"] for figure in figures))
    rows: dict[str, dict[str, list[str]]] = {}
    for figure in figures:
        rows.setdefault(figure["row"], {column: [] for column in columns})[figure["column"]].append(number(figure["median"]))
    lines = [f"| {' | '.join([title, *columns])} |", "|---|" + "--:|" * len(columns)]
    lines += [f"| {' | '.join([row, *map(' / '.join, cells.values())])} |" for row, cells in rows.items()]
    return "\n".join(lines)


def markdown(results: Results) -> str:
    hardware = "{cores} cores of {cpu}, {memory_gib} GiB, {disk}, Linux {kernel}, {steal_percent} % steal".format(**results["hardware"])
    blocks = [f"`{results['command']}` at {results['commit']}:\n{hardware}."]
    for title in dict.fromkeys(figure["table"] for figure in results["figures"]):
        blocks.append(table(title, [figure for figure in results["figures"] if figure["table"] == title]))
    if notes := results["notes"] + ([] if results["complete"] else ["The run did not finish."]):
        blocks.append("\n".join(f"- {note}" for note in notes))
    return "\n\n".join(blocks)
