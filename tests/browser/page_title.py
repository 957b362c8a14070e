"""Prints the title of a page in Chromium.

usage: page_title.py URL [CA PKCS12-FILE PASSWORD]
"""

import sys

from chromium import new_home, open_browser


def main(url: str, *certificates: str) -> None:
    with new_home(*certificates), open_browser() as browser:
        browser.get(url)
        print(browser.title)


main(*sys.argv[1:])
