#!/usr/bin/env python3
"""Writes a manual page for each command, generated from its help text.

    man_pages.py DIRECTORY [EMULATOR] BINARY
"""
import re
import subprocess
import sys
from pathlib import Path

PROGRAM = "causeway"


def escape(text):
    """Escapes characters that are special in roff."""
    text = text.replace("\\", r"\e").replace("-", r"\-").replace("'", r"\(aq").replace("`", r"\(ga")
    return "\n".join(r"\&" + line if line.startswith(".") else line for line in text.split("\n"))


def blocks(text):
    """Splits text into paragraphs."""
    return [block for block in re.split(r"\n\s*\n", text.strip("\n")) if block.strip()]


def description(text):
    """Converts paragraphs. Examples are indented further than text."""
    out = []
    for block in blocks(text):
        lines = block.split("\n")
        if lines[0].startswith("      "):
            example = "\n".join(line[6:] for line in lines)
            out += [".PP", ".RS 4", ".nf", escape(example), ".fi", ".RE"]
        else:
            out += [".PP", escape("\n".join(line.strip() for line in lines))]
    return out


def options(text):
    """Converts descriptions of flags."""
    out = []
    for block in blocks(text):
        flag, *about = [line.strip() for line in block.split("\n")]
        name, _, value = flag.partition("=")
        value = rf"=\fI{escape(value.strip('<>'))}\fR" if value else ""
        out += [".TP", rf"\fB{escape(name)}\fR{value}", escape("\n".join(about))]
    return out


def entries(text):
    """Returns the names in a list of commands or drills, with their descriptions."""
    return [line.split(maxsplit=1) for line in text.strip().split("\n")]


def page(words, about, help_text, version):
    """Returns the manual page of a command, and its subcommands that have pages of their own."""
    name = "-".join([PROGRAM, *words])
    usage, _, rest = help_text.partition("\n\n")
    synopsis = re.sub(r"^(Usage:)? +", "", usage, flags=re.MULTILINE)
    out = [
        f'.TH {escape(name.upper())} 1 "" "Causeway {version}" "Causeway manual"',
        # Names of variables and paths are copied, so they must not be hyphenated.
        ".nh",
        # groff 1.23 resets the adjustment to AD in every paragraph.
        ".ad l",
        ".ds AD l",
        ".SH NAME",
        rf"{escape(name)} \- {escape(about[0].lower() + about[1:])}",
        ".SH SYNOPSIS",
        ".nf",
        escape(synopsis),
        ".fi",
    ]
    # Sections start with a line that is not indented. The first one has no heading.
    text, *sections = re.split(r"^(?=\S)", "\n" + rest, flags=re.MULTILINE)
    if text.strip():
        out += [".SH DESCRIPTION", *description(text)[1:]]
    subcommands = []
    # The sections of the program's own help are the groups of its commands.
    if not words:
        out.append(".SH COMMANDS")
    for section in sections:
        heading, _, body = section.partition("\n")
        heading = heading.rstrip(":")
        out.append(f".SH {heading.upper()}" if words else f".SS {heading}")
        if re.match(r"\s*-", body):
            out += options(body)
            continue
        for item, item_about in entries(body):
            out += [".TP", rf"\fB{escape(item)}\fR", escape(item_about)]
        if not words or heading in ("Commands", "Subcommands"):
            subcommands += entries(body)
    return "\n".join(out) + "\n", subcommands


def write(command, directory, version, words, about, parent_help=""):
    """Writes the pages of a command and its subcommands. Returns the name of its page."""
    help_text = subprocess.run([*command, *words, "-help"], capture_output=True, text=True, check=True).stdout
    # Subcommands without a help of their own show that of their parent.
    if help_text == parent_help:
        return None
    text, subcommands = page(words, about, help_text, version)
    subcommands = [entry for entry in subcommands if entry[0] not in words]
    pages = [write(command, directory, version, [*words, name], about, help_text) for name, about in subcommands]
    if any(pages):
        text += ".SH SEE ALSO\n" + ",\n".join(rf"\fB{escape(name)}\fR(1)" for name in pages if name) + "\n"
    name = "-".join([PROGRAM, *words])
    (directory / f"{name}.1").write_text(text)
    return name


def main():
    directory, command = Path(sys.argv[1]), sys.argv[2:]
    directory.mkdir(parents=True, exist_ok=True)
    version = subprocess.run([*command, "version"], capture_output=True, text=True, check=True).stdout.split()[1]
    write(command, directory, version.removeprefix("v"), [], "Service discovery and configuration for multiple datacenters")


main()
