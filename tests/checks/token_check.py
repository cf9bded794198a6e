"""Checks the page /ui on a node that requires a token."""

from browser import Browser
from selenium.webdriver.common.keys import Keys

DESKTOP, PHONE = 1360, 360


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

    def looks_right(self, where: str) -> None:
        """Checks the form at desktop and phone size, in the light and the dark theme."""
        browser = self.browser
        for width in (DESKTOP, PHONE):
            for is_dark in (True, False):
                browser.show(width, is_dark=is_dark)
                place = f"{where}, {width} pixels wide, {'dark' if is_dark else 'light'}"
                assert not browser.is_too_wide(), f"{place}: the page scrolls sideways"
                assert not (faint := browser.faint()), f"{place}: hard to read: {faint}"
            assert not (roles := browser.nameless()), f"{place}: without a name: {roles}"
        browser.show(DESKTOP, is_dark=False)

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
        browser.driver.find_element("id", "path").send_keys("users/ada", Keys.ENTER)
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
        self.looks_right("without a token")
        self.give("starling_0000_wrong")
        browser.wait_for("#say", "does not accept this token")
        self.looks_right("with a wrong token")
        if self.weak_token:
            browser.driver.refresh()
            browser.wait_for("#say", "does not accept this token")
            self.right_is_missing(self.weak_token)
        self.give(self.token)
        browser.wait_for("#who", "cluster ")
        assert browser.run("return document.querySelector('#enter').hidden"), "the form is still there"
        browser.driver.find_element("id", "path").send_keys("users/ada", Keys.ENTER)
        browser.wait_for("#summary", "users/ada has ")
        self.is_kept_in_the_tab()
        self.forget()
        # The browser itself logs each 401.
        others = [text for text in browser.complaints() if " 401 " not in text and " 403 " not in text]
        assert not others, others
