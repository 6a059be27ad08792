package destination

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/internal/textfile"
)

// Where restic and rclone get their settings and credentials.
const (
	defaultEnvFile = "/etc/lunar/backup.env"
	rcloneConfig   = "/etc/lunar/rclone.conf"
)

// ignoreETags keeps rclone from taking the ETag of an upload in parts for a checksum. Lunar reads each file back.
const ignoreETags = "RCLONE_S3_USE_MULTIPART_ETAG=false"

// settingsOf names the files in which a program's failure may have its cause.
func settingsOf(program string, o Options) string {
	file := cmp.Or(o.EnvFile, defaultEnvFile+" or --env-file")
	if program == "rclone" {
		return "that node's " + rcloneConfig + ", and its variables in " + file + o.ShellNote()
	}
	return "that node's credentials in " + file + o.ShellNote()
}

// ShellNote returns a clause to append to advice, or "". It names the lines of variables that a shell
// reads differently, since the destination may have been made with a shell's values. It quotes none.
func (o Options) ShellNote() string {
	if filepath.IsAbs(o.Location) || IsNamed(o.Location) {
		return ""
	}
	return o.literalNote()
}

func (o Options) envFile() string { return cmp.Or(o.EnvFile, defaultEnvFile) }

// literalNote is ShellNote for any kind of destination.
func (o Options) literalNote() string {
	text, _ := readVariables(o) // Open reports the error
	lines, noun := ambiguousLines(text), "line"
	if len(lines) == 0 {
		return ""
	}
	if len(lines) > 1 {
		noun = "lines"
	}
	return fmt.Sprintf("; Lunar takes %s %s of %s literally, unlike a shell: to use the value that a shell would "+
		"produce, write that value as NAME='VALUE'", noun, strings.Join(lines, ", "), o.envFile())
}

// environment returns the variables of a program. Of lunard's own it gets only PATH.
func environment(o Options) ([]string, error) {
	env := []string{"PATH=" + os.Getenv("PATH"), "HOME=" + o.Home, "RCLONE_CONFIG=" + rcloneConfig, "RCLONE_ASK_PASSWORD=false"}
	// The bucket exists, or it could not be listed. rclone would still try to create it, which many keys may not do.
	env = append(env, "RCLONE_S3_NO_CHECK_BUCKET=true", ignoreETags)
	more, err := variablesOf(o)
	if err != nil {
		return nil, err
	}
	more = slices.DeleteFunc(more, outputVariable.MatchString)
	return append(env, slices.DeleteFunc(more, isPassword)...), nil
}

// outputVariable matches the settings that make rclone print more, ask questions or log elsewhere. Its output carries
// the data, and its log explains failures.
var outputVariable = regexp.MustCompile(
	`^RCLONE_(VERBOSE|QUIET|INTERACTIVE|USE_JSON_LOG|COLOR|(LOG|SYSLOG|PROGRESS|STATS|DUMP)(_\w+)?)=`)

// variablesOf returns the assignments in a destination's file with variables.
func variablesOf(o Options) ([]string, error) {
	text, err := readVariables(o)
	if err != nil {
		return nil, err
	}
	all, err := parseVariables(text)
	if err != nil {
		return nil, api.Errorf(api.Invalid, "%s: %v", o.envFile(), err)
	}
	return all, nil
}

// readVariables returns the text of the file with variables. The default file may be missing.
func readVariables(o Options) (string, error) {
	file := o.envFile()
	info, err := os.Stat(file)
	switch {
	case o.EnvFile == "" && errors.Is(err, fs.ErrNotExist):
		return "", nil
	case err != nil:
		return "", api.Errorf(api.Invalid, "%v", err).
			WithHint("put the file under /etc/lunar on every node; lunard cannot access /root or /home")
	case !filepath.IsAbs(file) || !info.Mode().IsRegular() || info.Size() > api.MaxBody:
		return "", api.Errorf(api.Invalid, "%s is not the absolute path of an environment file", file)
	}
	text, err := textfile.Read(file)
	return string(text), err
}

var assignment = regexp.MustCompile(`^(?:export\s+)?(\w+)\s*=\s*(?:"(.*)"(?:\s+#.*)?|'(.*)'(?:\s+#.*)?|(.*))$`)

// What a shell does not take literally.
const expansion = "`" + `|\$[\w{(\[@*#?$!-]`

var (
	specialInQuotes = regexp.MustCompile(expansion + `|"|\\([$\\]|$)`)
	specialUnquoted = regexp.MustCompile(expansion + `|["'\\;&|<>()]|(^|:)~|\s#|\s\w+=`)
	exportOfSeveral = regexp.MustCompile(`^export\s+\w+=.*\s`)
)

// shellDiffers reports whether a shell may get another value from a line. m is its match of assignment.
func shellDiffers(m []string) bool {
	if m[4] == "" {
		return specialInQuotes.MatchString(m[2]) || strings.Contains(m[3], "'")
	}
	_, value, _ := strings.Cut(m[0], "=") // with its leading spaces
	return specialUnquoted.MatchString(value) || exportOfSeveral.MatchString(m[0])
}

// ambiguousLines returns the numbers of the lines from which a shell may get another value.
func ambiguousLines(text string) (numbers []string) {
	for i, line := range strings.Split(text, "\n") {
		m := assignment.FindStringSubmatch(strings.TrimSpace(line))
		if len(m) > 0 && (shellDiffers(m) || !strings.HasSuffix(strings.TrimRight(line, " \t\r"), m[0])) {
			numbers = append(numbers, strconv.Itoa(i+1))
		}
	}
	return numbers
}

// parseVariables reads lines of NAME=VALUE, with optional export and quotes. It expands nothing.
// Its errors do not quote the text, which holds passwords.
func parseVariables(text string) (env []string, err error) {
	for i, line := range strings.Split(text, "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		m := assignment.FindStringSubmatch(line)
		if m == nil || strings.ContainsRune(line, 0) {
			return nil, fmt.Errorf("line %d is not NAME=VALUE", i+1)
		}
		env = append(env, m[1]+"="+m[2]+m[3]+m[4])
	}
	return env, nil
}
