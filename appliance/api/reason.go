package api

import (
	"slices"
	"strings"
)

// CauseName identifies a cause of redirected or paused I/O.
type CauseName string

// The values of CauseName.
const (
	CauseUserRequest        CauseName = "UserRequest"
	CauseNoDiskConnectivity CauseName = "NoDiskConnectivity"
	CauseBackup             CauseName = "Backup"
	CauseMaintenance        CauseName = "Maintenance"
	CauseInitialisingLayout CauseName = "InitialisingLayout"
	CauseFenced             CauseName = "Fenced"
	CauseLeaseLost          CauseName = "LeaseLost"
	CauseSharedKernel       CauseName = "IncompatibleVolumeFilter"
	CauseArrayPause         CauseName = "ArrayPause"
	CauseMirror             CauseName = "Mirror"
	CauseMirrorUnserved     CauseName = "MirrorUnserved"
)

// Cause explains why I/O is redirected or paused.
type Cause struct {
	What   string // the meaning, worded as the end of a sentence
	Advice string // what to do; empty: nothing, it ends by itself or was asked for
	Name   CauseName
}

// causes explains each CauseName.
var causes = []Cause{
	{"an administrator requested it", "`lunarctl volume redirect VOLUME off` ends the redirection", CauseUserRequest},
	{"this node has no path to the LUN",
		"check its path to the disk: cable, zoning, multipath -ll", CauseNoDiskConnectivity},
	{"a backup is under way", "the redirection ends with the backup: `lunarctl backup list`", CauseBackup},
	{"the file system is being checked or repaired", "", CauseMaintenance},
	{"the node is loading the extent maps of the images", "", CauseInitialisingLayout},
	{"a reservation on the LUN blocks writes from this node",
		"another node took over and fenced this node: `lunarctl log` " +
			"shows why; `lunarctl cluster status` shows the cluster's state", CauseFenced},
	{"this node cannot renew its cluster lease",
		"`lunarctl cluster status` and `lunarctl trace heartbeat` show which nodes it cannot reach", CauseLeaseLost},
	{"this node may share a kernel with the coordinator, and must not write beneath its mount; " +
		"redirected I/O is safe but slower",
		"run each node on its own machine, without storage.shared_kernel", CauseSharedKernel},
	{"no node reaches the LUN, so I/O is queued",
		"check the array and the SAN; I/O resumes automatically, or fails after storage.array_pause", CauseArrayPause},
	{"only the coordinator of a mirrored volume reaches its disks", "", CauseMirror},
	{"no node serves a current copy of the mirror at present",
		"`lunarctl volume show VOLUME` shows the state of each copy and its disk", CauseMirrorUnserved},
}

// Causes returns the explanation of each reason of a volume's state, by the reason's name.
func Causes() map[string]Cause {
	out := make(map[string]Cause, len(causes))
	for _, c := range causes {
		out[string(c.Name)] = c
	}
	return out
}

// CausesNamed returns the causes of these names, in their order. It skips names that it does not know.
func CausesNamed(names ...string) (out []Cause) {
	for _, name := range names {
		if i := slices.IndexFunc(causes, func(c Cause) bool { return string(c.Name) == name }); i >= 0 {
			out = append(out, causes[i])
		}
	}
	return out
}

// StateReason says why a volume is in its state. The types that embed it have its text in Reason.
type StateReason struct {
	Causes []Cause  `json:"causes,omitempty"` // why I/O is redirected or paused
	Alarms []string `json:"alarms,omitempty"` // what else is wrong, or why it is unavailable; for people
}

// The separators of a Reason, as in "Backup,Fenced; an alarm; another".
const (
	causeSeparator = ","
	alarmSeparator = "; "
)

// ReasonInWords returns a reason whose only alarm is text, or the zero value if text is empty.
func ReasonInWords(text string) StateReason {
	if text == "" {
		return StateReason{}
	}
	return StateReason{Alarms: []string{text}}
}

// HasCause reports whether name is among the causes.
func (r StateReason) HasCause(name CauseName) bool {
	return slices.ContainsFunc(r.Causes, func(c Cause) bool { return c.Name == name })
}

// AlarmText returns the alarms as one text.
func (r StateReason) AlarmText() string { return strings.Join(r.Alarms, alarmSeparator) }

// ReasonText returns the value for a field Reason: the names of the causes, then the alarms.
func (r StateReason) ReasonText() string {
	if len(r.Causes) == 0 {
		return r.AlarmText()
	}
	names := make([]string, len(r.Causes))
	for i, c := range r.Causes {
		names[i] = string(c.Name)
	}
	return strings.Join(slices.Concat([]string{strings.Join(names, causeSeparator)}, r.Alarms), alarmSeparator)
}

// ParseReason returns the values of a Reason that came without them: from a node that sends only the
// text, or from the event log. All alarms become one, since an alarm may contain their separator.
func ParseReason(text string) StateReason {
	names, alarms, _ := strings.Cut(text, alarmSeparator)
	found := CausesNamed(strings.Split(names, causeSeparator)...)
	if len(found) == 0 {
		return ReasonInWords(text)
	}
	return StateReason{Causes: found, Alarms: ReasonInWords(alarms).Alarms}
}

// OrParsed returns r, or the values of text if a node has sent only that.
func (r StateReason) OrParsed(text string) StateReason {
	if len(r.Causes)+len(r.Alarms) > 0 {
		return r
	}
	return ParseReason(text)
}

// ExplainReason returns the causes that a volume's Reason names. A Volume or VolumeNode from a Client
// has them in its field Causes.
func ExplainReason(reason string) []Cause { return ParseReason(reason).Causes }
