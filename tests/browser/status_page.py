"""Opens the status page in Chromium, with JavaScript off, and checks what a person would see.

usage: status_page.py URL [DIRECTORY]    (n3 of three members is dead; DIRECTORY gets screenshots)
"""

import sys

from chromium import open_browser
from selenium import webdriver
from selenium.webdriver.common.by import By

# Width in CSS pixels, and the number of members that fit beside each other.
SCREENS = {"phone": (360, 1), "desktop": (1280, 3)}


def check(browser: webdriver.Chrome, width: int, columns: int) -> None:
    assert browser.title == "kvd: needs attention", browser.title
    text = browser.find_element(By.TAG_NAME, "body").text
    for expected in ["2 of 3 members answer", "n3 does not answer", "Fix: ", "Silent for ", "Disk used", "of 10 TB"]:
        assert expected in text, f"no {expected!r} in {text}"
    for element in browser.find_elements(By.CSS_SELECTOR, "body *"):
        assert element.rect["x"] + element.rect["width"] <= width, f"{element.text!r} is cut off"
        assert float(element.value_of_css_property("font-size").removesuffix("px")) >= 14, element.text
    members = browser.find_elements(By.CSS_SELECTOR, ".members article")
    assert len(members) == 3 and len({member.rect["x"] for member in members}) == columns
    assert len(browser.find_elements(By.CSS_SELECTOR, ".member.leader")) == 1
    assert len(browser.find_elements(By.CSS_SELECTOR, "[role=meter]")) == 6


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
