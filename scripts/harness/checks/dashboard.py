"""The dashboard of real nodes in a real browser: content, actions, keyboard use, wide and narrow, light and dark.

The tests are in scripts/dashboard, and show 3 and 50 nodes. Without --short, the images of docs/dashboard.md are regenerated first.

Needs Node.js 20 with npm, and Chromium. Environment variables:
  CHROMIUM            another browser
  DASHBOARD_PAGE      a directory such as src/http/page, whose files are shown without a new build
  DASHBOARD_NODES     the number of nodes that --cost measures (default 3)
  DASHBOARD_TRACE     a cache trace to replay, with one number per line
  DASHBOARD_SECONDS   the duration of the load
"""

import argparse
import os
import shutil

from harness import tools


def add_arguments(parser: argparse.ArgumentParser) -> None:
    only = parser.add_mutually_exclusive_group()
    only.add_argument("--images", action="store_true", help="only regenerate the images")
    only.add_argument("--cost", action="store_true", help="only measure the CPU share of sampling, and the cost of ten browsers")


def programs(options: argparse.Namespace) -> list[list[str]]:
    if options.images or options.cost:
        return [["images.js" if options.images else "cost.js"]]
    return [["test.js", "--short"]] if options.short else [["images.js"], ["test.js"]]


def run(options: argparse.Namespace, _directory: str) -> None:
    os.environ["CHROMIUM"] = tools.need(os.environ.get("CHROMIUM") or "chromium", "chromium")
    os.environ["DASHBOARD_IMAGES"] = str(tools.ROOT / "docs/images")
    for variable in ("DASHBOARD_PAGE", "DASHBOARD_TRACE"):
        if os.environ.get(variable):
            os.environ[variable] = os.path.realpath(os.environ[variable])
    home = tools.npm_install(tools.SCRIPTS / "dashboard", "dashboard")
    shutil.rmtree(home / "page", ignore_errors=True)
    shutil.copytree(tools.ROOT / "src/http/page", home / "page")
    tools.execute(["npx", "--no-install", "tsc", "--project", "."], "the page has type errors", home)
    for words in programs(options):
        tools.execute(["node", *words], f"{words[0]} failed", home)
