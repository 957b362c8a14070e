"""Starts Chromium with JavaScript off. It reaches 127.0.0.1 only."""

from selenium import webdriver
from selenium.webdriver.chrome.service import Service


def open_browser(preferences: dict[str, object] | None = None) -> webdriver.Chrome:
    options = webdriver.ChromeOptions()
    for flag in ["--headless=new", "--no-sandbox", "--no-proxy-server", "--disable-background-networking"]:
        options.add_argument(flag)
    options.add_argument("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
    no_scripts = {"profile.managed_default_content_settings.javascript": 2}
    options.add_experimental_option("prefs", no_scripts | (preferences or {}))
    return webdriver.Chrome(service=Service("/usr/bin/chromedriver"), options=options)
