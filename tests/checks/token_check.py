"""Checks the token form of the page /ui."""

from browser import Browser
from selenium.webdriver.common.keys import Keys


class TokenCheck:
    """Walks through the page's whole token flow."""

    def __init__(self, browser: Browser, page: str, token: str, weak_token: str | None) -> None:
        """`weak_token` is one that may not read keys."""
        self.browser = browser
        self.page = page
        self.token = token
        self.weak_token = weak_token

    def give(self, token: str) -> None:
        """Types a token where the focus is, and presses Enter."""
        assert self.browser.focused() == "Token", f"the focus is on {self.browser.focused()!r}"
        self.browser.press(token, Keys.ENTER)

    def is_kept_in_the_tab(self) -> None:
        """The token is in no URL, and in nothing that outlives the tab."""
        browser = self.browser
        urls = browser.run("return [location.href, ...performance.getEntries().map(entry => entry.name)]")
        assert not [url for url in urls if self.token in url], "the token is in a URL"
        lasting = browser.run("return JSON.stringify(localStorage) + document.cookie")
        assert self.token not in lasting, "the token outlives its tab"
        browser.driver.refresh()
        browser.wait_for("#who", "cluster ")
        driver = browser.driver
        first = driver.current_window_handle
        driver.switch_to.new_window("tab")
        driver.get(self.page)
        browser.wait_for("#say", "asks for a token")
        driver.close()
        driver.switch_to.window(first)

    def right_is_missing(self, weak_token: str) -> None:
        """A token that may not read keys still shows the cluster."""
        browser = self.browser
        self.give(weak_token)
        browser.wait_for("#who", "cluster ")
        browser.run("location.hash = 'users/ada'")
        browser.wait_for("#summary", "Not with this token: ")
        self.forget()

    def forget(self) -> None:
        """Presses the button that forgets the token."""
        self.browser.driver.find_element("id", "forget").click()
        self.browser.wait_for("#say", "asks for a token")
        self.browser.wait("focus on the field", lambda: self.browser.focused() == "Token")

    def all(self) -> None:
        """Runs all checks."""
        browser = self.browser
        browser.driver.get(self.page)
        browser.wait_for("#say", "asks for a token")
        browser.check_looks("without a token")
        self.give("starling_0000_wrong")
        browser.wait_for("#say", "does not accept this token")
        browser.check_looks("with a wrong token")
        if self.weak_token:
            browser.driver.refresh()
            browser.wait_for("#say", "does not accept this token")
            self.right_is_missing(self.weak_token)
        self.give(self.token)
        browser.wait_for("#who", "cluster ")
        assert browser.run("return document.querySelector('#enter').hidden"), "the form is still there"
        browser.run("location.hash = 'users/ada'")
        browser.wait_for("#summary", "The key has ")
        self.is_kept_in_the_tab()
        self.forget()
        # The browser itself notes each refusal.
        others = [
            text
            for text in browser.complaints()
            if not any(f" {status} " in text for status in (401, 403, 404))
        ]
        assert not others, others
