# SPDX-License-Identifier: Apache-2.0
"""Drives headless Chromium. If LOCKSTEP_SCREENSHOTS names a directory, shot() saves pictures there."""

import os
import shutil

from selenium import webdriver
from selenium.common.exceptions import StaleElementReferenceException
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By

from node import wait_until


class Browser:
    def __init__(self, work, *arguments):
        options = webdriver.ChromeOptions()
        options.binary_location = shutil.which("chromium")
        for argument in (
            "--headless",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--disable-dev-shm-usage",
            "--window-size=1280,1000",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
            f"--user-data-dir={work}/browser",
            *arguments,
        ):
            options.add_argument(argument)
        if os.geteuid() == 0:
            options.add_argument("--no-sandbox")  # Chromium's sandbox does not support root.
        options.set_capability("goog:loggingPrefs", {"browser": "SEVERE"})
        self.driver = webdriver.Chrome(service=Service(shutil.which("chromedriver")), options=options)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.driver.quit()

    def open(self, url):
        self.driver.get(url)

    def go(self, fragment):
        """Clicks a link of the page."""
        self.driver.execute_script(
            "const link = Object.assign(document.createElement('a'), {href: arguments[0]});"
            "document.body.appendChild(link).click(); link.remove()",
            "#" + fragment.lstrip("#"),
        )

    def texts(self, selector):
        """Returns the text of each matching element, except in a result that is being replaced."""
        return self.driver.execute_script(
            "return [...document.querySelectorAll(arguments[0])].filter(e => !e.closest('[aria-busy=true] .result'))"
            ".map(e => e.innerText)",
            selector,
        )

    def wait(self, description, condition):
        return wait_until(description, condition, lambda: f"{self.driver.current_url}\n{self.texts('body')[0]}")

    def see(self, selector, text=""):
        """Waits for a matching element that contains `text`."""
        self.wait(f"{selector} shows {text!r}", lambda: any(text in each for each in self.texts(selector)))

    def click(self, selector, text=""):
        def attempt():
            try:
                matching = [each for each in self.driver.find_elements(By.CSS_SELECTOR, selector) if text in each.text]
                return matching and not matching[0].click()
            except StaleElementReferenceException:
                return False

        self.see(selector, text)
        self.wait(f"{selector} with {text!r} is clicked", attempt)

    def submit(self, name, value):
        self.see(f"input[name={name}]")
        field = self.driver.find_element(By.NAME, name)
        field.clear()
        field.send_keys(value + "\n")

    def script_errors(self):
        """Returns the uncaught exceptions and violations of the content security policy since the last call."""
        return [entry["message"] for entry in self.driver.get_log("browser") if entry["source"] != "network"]

    def shot(self, name):
        if directory := os.environ.get("LOCKSTEP_SCREENSHOTS"):
            self.driver.save_screenshot(f"{directory}/{name}.png")
