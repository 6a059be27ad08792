package web

import (
	"testing"
	"time"

	"lunar/appliance/control/web/totp"
	"lunar/appliance/test/lab/labtest"
)

func TestTwoFactor(t *testing.T) {
	s := newSingleNode(t)
	s.signIn("operator", password)
	s.enrollAndSignIn()
	labtest.Check(t, s.node.Script(s.ctx, "web user reset-totp operator"))
	s.awaitText("The session has ended")
	s.signIn("operator", password)
	s.checkNoErrors()
}

func (s *singleNode) enrollAndSignIn() {
	s.clickButtons("Settings", "Turn on …")
	s.typeInto("password", password)
	s.screenshotVariants("totp-enroll")
	var secret string
	labtest.Check(s.t, s.eval("document.querySelector('.totp-key').innerText.replaceAll(' ', '')", &secret))
	step := totp.Step(time.Now())
	s.typeInto("code", totp.Code(secret, step))
	s.clickButtons("Turn on")
	s.awaitText("Sign in with the next code")
	s.typeInto("user", "operator")
	s.typeInto("password", password)
	s.press("Enter")
	s.awaitText("Enter the code")
	s.screenshotVariants("totp-sign-in")
	s.typeInto("session-code", totp.Code(secret, step+1))
	s.press("Enter")
	s.clickButtons("Turn off …")
	s.typeInto("password", password)
	s.typeInto("code", totp.Code(secret, step+1))
	s.clickButtons("Turn off")
	s.awaitText("already used")
	s.clickButtons("Cancel")
}
