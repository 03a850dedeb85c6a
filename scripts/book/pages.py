#!/usr/bin/env python3
"""The steps of scripts/site before and after mdBook.

Usage: pages.py stage DIR    copies the manual to DIR, with links that work on the site
       pages.py check DIR    checks the links, anchors and resources of the site in DIR
"""

import os
import re
import shutil
import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
# The files outside docs that the manual may link to.
TOP_PAGES = {
    "README.md": "Overview",
    "CHANGELOG.md": "Changelog",
    "SECURITY.md": "Security",
    "CONTRIBUTING.md": "Contributing",
    "LICENSE": "Licence",
}
# Code is matched first, so that a link inside it stays as it is.
LINK = re.compile(r"^ *```.*?^ *```|`[^`\n]*`|\]\((?P<path>[^)#:\s]+)(?=[)#\s])", re.M | re.S)


def staged_path(file):
    if file.parent == ROOT and file.name in TOP_PAGES:
        return Path("project", TOP_PAGES[file.name].lower() + ".md")
    path = Path(os.path.relpath(file, DOCS))
    return path.with_name("index.md") if path.name == "README.md" else path


def with_staged_links(file):
    def replace(match):
        if not match["path"]:
            return match[0]
        target = (file.parent / match["path"]).resolve()
        if target.is_dir():
            # The site lists no directories, so the link opens the first page.
            target = min(target.glob("*.md"), key=lambda page: (page.name != "README.md", page), default=target)
        # mdBook renders the summary as toc.html.
        path = "toc.md" if target == DOCS / "SUMMARY.md" else staged_path(target)
        return "](" + os.path.relpath(path, staged_path(file).parent)

    return LINK.sub(replace, file.read_text("utf-8"))


def stage(out):
    """Returns a fault for each page that the summary omits."""
    shutil.copytree(DOCS, out, ignore=shutil.ignore_patterns("*.md"))
    (out / "project").mkdir()
    pages = sorted(set(DOCS.rglob("*.md")) - {DOCS / "SUMMARY.md"})
    for file in pages + [ROOT / name for name in TOP_PAGES]:
        text = with_staged_links(file)
        if file.suffix != ".md":
            text = f"# {TOP_PAGES[file.name]}\n\n```text\n{text}```\n"
        (out / staged_path(file)).write_text(text, "utf-8")
    summary = with_staged_links(DOCS / "SUMMARY.md") + "\n# Project\n\n"
    summary += "".join(f"- [{title}]({staged_path(ROOT / name)})\n" for name, title in TOP_PAGES.items())
    (out / "SUMMARY.md").write_text(summary, "utf-8")
    omitted = [page for page in pages if f"]({staged_path(page)})" not in summary]
    return [f"{page.relative_to(ROOT)}: list it in docs/SUMMARY.md" for page in omitted]


class Page(HTMLParser):
    def __init__(self, file):
        super().__init__()
        self.anchors = {""}
        self.links = set()
        self.feed(file.read_text("utf-8"))

    def handle_starttag(self, tag, attrs):
        for name, value in attrs:
            if name == "id":
                self.anchors.add(value)
            elif name in ("href", "src"):
                self.links.add((tag, value))


def check(site):
    """Returns a fault for each link or resource that does not work offline, except links to other sites."""
    files = {str(file) for file in site.rglob("*") if file.is_file()}
    pages = {file: Page(Path(file)) for file in sorted(files) if file.endswith(".html")}
    faults = [] if str(site / "index.html") in pages else [f"{site} has no index.html"]
    for file, page in pages.items():
        for tag, link in sorted(page.links):
            url = urlsplit(link)
            target = os.path.normpath(os.path.join(file, "..", unquote(url.path))) if url.path else file
            if url.scheme or url.netloc:
                fault = tag != "a" and "needs the network"
            elif target not in files:
                fault = "no such file in the site"
            else:
                fault = target in pages and unquote(url.fragment) not in pages[target].anchors and "no such anchor"
            if fault:
                faults.append(f"{os.path.relpath(file, site)}: {link}: {fault}")
    print(f"checked the links of {len(pages)} pages")
    return faults


if __name__ == "__main__":
    commands = {"stage": stage, "check": check}
    if len(sys.argv) != 3 or sys.argv[1] not in commands:
        sys.exit(__doc__)
    sys.exit("\n".join(commands[sys.argv[1]](Path(sys.argv[2]).resolve())) or None)
