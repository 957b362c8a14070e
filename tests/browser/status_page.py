"""Opens the status page in Chromium, with JavaScript off, and checks what a person would see.

usage: status_page.py URL [DIRECTORY]    (n3 of three members is dead; DIRECTORY gets screenshots)
"""

import sys

from chromium import open_browser
from selenium import webdriver

# Width in CSS pixels, and the number of members that fit beside each other.
SCREENS = {"phone": (360, 1), "desktop": (1280, 3)}

# One call reads everything, because the page reloads itself.
ELEMENTS = """return [...document.querySelectorAll("body, body *")].map(it => ({
  text: it.innerText, left: it.getBoundingClientRect().left, right: it.getBoundingClientRect().right,
  font: parseFloat(getComputedStyle(it).fontSize), kinds: arguments[0].filter(kind => it.matches(kind)),
}))"""
KINDS = [".members article", ".member.leader", "[role=meter]"]


def check(browser: webdriver.Chrome, width: int, columns: int) -> None:
    elements = browser.execute_script(ELEMENTS, KINDS)
    assert browser.title == "kvd: needs attention", browser.title
    text = elements[0]["text"]
    for expected in ["2 of 3 members answer", "n3 does not answer", "Fix: ", "Silent for ", "Disk used", "of 10 TB"]:
        assert expected in text, f"no {expected!r} in {text}"
    for element in elements:
        assert element["right"] <= width, f"{element['text']!r} is cut off"
        assert element["font"] >= 14, element["text"]
    members, leaders, meters = ([it for it in elements if kind in it["kinds"]] for kind in KINDS)
    assert len(members) == 3 and len({member["left"] for member in members}) == columns
    assert (len(leaders), len(meters)) == (1, 6)


def main(url: str, directory: str = "") -> None:
    with open_browser() as browser:
        for name, (width, columns) in SCREENS.items():
            screen = {"width": width, "height": 1300, "deviceScaleFactor": 1, "mobile": name == "phone"}
            browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)
            browser.get(url)
            if directory:
                browser.save_screenshot(f"{directory}/{name}.png")
            check(browser, width, columns)


main(*sys.argv[1:])
