// Package oldwording derives codes from the sentences of release 0.8 and earlier, which had no codes. Call it where
// their answers and stored events enter, so that all other code reads only codes. The texts here are those of the
// releases, and never follow a rewording.
//
// Until 0.10: the whole package.
package oldwording

import (
	"regexp"
	"strings"

	"lunar/appliance/api"
)

var alreadyVolume = regexp.MustCompile(` is volume (.+) already \(`)

// otherCommand matches the hints whose flag belongs to another command than the refused one.
var otherCommand = regexp.MustCompile(`lunarctl (site remove|replica delete|snapshot delete VOLUME@NAME) |--point POINT`)

// hintReasons maps words in a hint to its reason. The first match counts.
var hintReasons = []struct {
	words  string
	reason api.ErrorReason
}{
	{"--take-over", api.NeedsTakeOver}, {"--accept-loss", api.NeedsAcceptLoss}, {"--keep-identity", api.NeedsIdentity},
	{"--share", api.NeedsShare}, {"--reuse", api.NeedsReuse}, {"--force", api.NeedsForce},
}

// CompleteError adds the reason and the subject to a refusal that has none.
func CompleteError(e *api.Error) {
	switch m := alreadyVolume.FindStringSubmatch(e.Message); {
	case e.Reason != "":
	case e.Code == api.Exists && m != nil:
		e.Reason = api.AlreadyVolume
		e.Subject = m[1]
	case strings.HasSuffix(e.Message, "it has no such replica, or has it with a site of another name"):
		e.Reason = api.ReplicaUnknown
	case !otherCommand.MatchString(e.Hint):
		for _, h := range hintReasons {
			if strings.Contains(e.Hint, h.words) {
				e.Reason = h.reason
				return
			}
		}
	}
}

// outcomes has the severities of the kinds of events that have several. The first match counts.
var outcomes = []struct {
	kind, text *regexp.Regexp
	severity   api.Severity
}{
	{re(`^backup\.|^snapshot\.hook$`), re(`( has|:) failed: | was not taken: `), api.SeverityError},
	{re(`^backup\.restore$`), re(` was restored `), api.SeverityInfo},
	{re(`^backup\.restore$`), re(``), api.SeverityError},
	{re(`^backup\.`), re(`; it lacks |; no good copy is left `), api.SeverityWarning},
	{re(`^volume\.maintained$`), re(` was not (done|completed): `), api.SeverityError},
	{re(`^volume\.maintained$`), re(`: damage was found and repaired`), api.SeverityWarning},
	{re(`^volume\.maintained$`), re(`: damage was found`), api.SeverityError},
	{re(`^volume\.recall$`), re(` could not be recalled or granted | are not as they are to be`), api.SeverityError},
	{re(`^volume\.state$`), re(`(?i) is unavailable on `), api.SeverityError},
	{re(`^volume\.state$`), re(`(?i) is (redirected|paused) on `), api.SeverityWarning},
}

var (
	re = regexp.MustCompile

	scheduleName = re(`^\S+ ([^\s:]+)`)
	allowCommand = re(": `?lunarctl target allow \\S+ ([^\\s\"`]+)`?$")
)

// CompleteEvent adds the schedule and the initiator to an event without a severity, and the severity if its kind does
// not decide that.
func CompleteEvent(e *api.Event) {
	if e.Severity != "" {
		return
	}
	if m := scheduleName.FindStringSubmatch(e.Text); m != nil && strings.HasPrefix(e.Kind, "schedule.") {
		e.Schedule = m[1]
	}
	if m := allowCommand.FindStringSubmatch(e.Text); m != nil && e.Kind == "login.refused" {
		e.Unlisted = m[1]
	}
	for _, o := range outcomes {
		if o.kind.MatchString(e.Kind) && o.text.MatchString(e.Text) {
			e.Severity = o.severity
			return
		}
	}
}

// NotApplicable reports whether the finding of a check says that it had nothing to look at.
func NotApplicable(found string) bool { return strings.HasPrefix(found, "not applicable") }

// TakenOffline reports whether the reason of a volume's state is that an administrator took it offline.
func TakenOffline(reason string) bool {
	return strings.HasPrefix(reason, "it was taken off line on this node; ")
}

// Unfenced reports whether the reason of a volume's state is that the node cannot be fenced from it.
func Unfenced(reason string) bool { return strings.Contains(reason, "the device cannot be fenced") }

// NoTCX reports whether sockets stamp a node's heartbeats because its kernel is too old.
func NoTCX(fallback string) bool { return strings.Contains(fallback, "no tcx") }

// RollbackRequested reports whether the reason of a network rollback is an administrator's request.
func RollbackRequested(reason string) bool {
	return reason == "an administrator canceled the change" ||
		reason == "the settings were changed on the machine's screen"
}
