"""Starts Chromium, by default with JavaScript off. It reaches 127.0.0.1 only, also by the name other.test."""

import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

from selenium import webdriver
from selenium.webdriver.chrome.service import Service


def open_browser(scripts: bool = False) -> webdriver.Chrome:
    options = webdriver.ChromeOptions()
    for flag in ["--headless=new", "--no-sandbox", "--no-proxy-server", "--disable-background-networking"]:
        options.add_argument(flag)
    options.add_argument("--host-resolver-rules=MAP other.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
    # A person chooses the certificate in a dialog.
    any_certificate = {"https://127.0.0.1:*,*": {"setting": {"filters": [{}]}}}
    preferences = {
        "profile.managed_default_content_settings.javascript": 1 if scripts else 2,
        "profile.content_settings.exceptions.auto_select_certificate": any_certificate,
    }
    options.add_experimental_option("prefs", preferences)
    return webdriver.Chrome(service=Service("/usr/bin/chromedriver"), options=options)


def import_certificates(directory: str, ca: str, bundle: str, password: str) -> None:
    """Makes a database of NSS with a CA and the content of a PKCS#12 file."""
    os.makedirs(directory)
    database = f"sql:{directory}"
    for command in [
        ["certutil", "-d", database, "-N", "--empty-password"],
        ["certutil", "-d", database, "-A", "-n", "ca", "-t", "C,,", "-i", ca],
        ["pk12util", "-d", database, "-i", bundle, "-W", password],
    ]:
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


@contextmanager
def new_home(*certificates: str) -> Iterator[str]:
    """Sets a new home directory. `certificates` are none, or the CA, a PKCS#12 file and its password."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        os.environ["HOME"] = home
        if certificates:
            import_certificates(f"{home}/.pki/nssdb", *certificates)
        yield home
