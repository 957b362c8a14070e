"""Finds a deletion in the console, undoes it, and edits a key while another tab follows the changes.

usage: console.py URL    (40 keys below /app/users/ were deleted)
"""

import sys

from chromium import open_browser
from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.wait import WebDriverWait


def wait_for(browser: webdriver.Chrome, text: str) -> None:
    WebDriverWait(browser, 60).until(lambda _: text in browser.execute_script("return document.body?.innerText ?? ''"), text)


def click(browser: webdriver.Chrome, label: str, result: str) -> None:
    element = browser.find_element(By.XPATH, f"//*[self::a or self::button][normalize-space() = '{label}']")
    # The driver would scroll it only to the edge of the window, below the footer.
    browser.execute_script("arguments[0].scrollIntoView({block: 'center'})", element)
    element.click()
    wait_for(browser, result)
    too_wide = browser.execute_script("return document.documentElement.scrollWidth > document.documentElement.clientWidth")
    assert not too_wide, f"{browser.current_url} does not fit a phone"


def main(url: str) -> None:
    with open_browser(scripts=True) as browser:
        screen = {"width": 360, "height": 800, "deviceScaleFactor": 1, "mobile": False}
        browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)
        browser.get(url)
        assert "token" not in browser.current_url
        click(browser, "Changes", "40 deletions")
        browser.find_element(By.CSS_SELECTOR, ".chart a").click()
        wait_for(browser, "--since")
        browser.back()
        click(browser, "deleted 40 keys below /app/users/", '"name": "Ada"')
        click(browser, "Undo…", "This puts back 40 keys.")
        click(browser, "Undo now", "Wrote 40 keys.")
        click(browser, "See the changes", "put 40 keys")
        browser.find_element(By.NAME, "live").click()
        wait_for(browser, "--follow")

        timeline = browser.current_window_handle
        browser.switch_to.new_window()
        browser.get(url.split("?")[0])
        webdriver.ActionChains(browser).send_keys("/", "users/7", Keys.ENTER).perform()
        wait_for(browser, "grep")
        click(browser, "/app/users/7", "History")
        click(browser, "Edit", "Cancel")
        editor = browser.find_element(By.NAME, "value")
        editor.clear()
        editor.send_keys('{"name":"Grace"}')
        click(browser, "Save", '+  "name": "Grace"')
        browser.switch_to.window(timeline)
        wait_for(browser, "put /app/users/7")
        errors = [entry for entry in browser.get_log("browser") if entry["level"] == "SEVERE"]
        assert not errors, errors


main(*sys.argv[1:])
