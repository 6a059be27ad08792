package destination

import (
	"slices"
	"strings"
	"testing"
)

func TestCheck(t *testing.T) {
	for location, ok := range map[string]bool{
		"/mnt/a b:c": true, "restic:": true, "restic:/srv/r": true, "restic:sftp:me@host:/r": true, "rclone:remote:": true,
		"restic:s3:https://host:9000/b": true, "rclone::sftp,host=h,key_file=/k:dir": true,
		"": false, "backup": false, "restic": false, "s3:bucket": false, "rclone:": false, "rclone:dir": false, "rclone:--config=a:b": false,
		"/a\nb": false, "/mnt/../ClusterStorage/V": false, "/" + strings.Repeat("a", maxLocation): false,
		"restic:rest:http://me:hunter2@host/": false, "rclone::s3,secret_access_key=hunter2:b": false,
	} {
		if err := Check(location); (err == nil) != ok || err != nil && strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%q: %v", location, err)
		}
	}
}

const variables = "# comment\r\nexport A='x y' # why\r\n\r\nB='$1='\nC = a#b\nD=\n"

func TestParseVariables(t *testing.T) {
	if got, err := parseVariables(variables); err != nil || !slices.Equal(got, []string{"A=x y", "B=$1=", "C=a#b", "D="}) {
		t.Errorf("%q, %v", got, err)
	}
	if _, err := parseVariables("A=1\nhunter2"); err == nil || err.Error() != "line 2 is not NAME=VALUE" {
		t.Error(err)
	}
}

func FuzzParseVariables(f *testing.F) {
	f.Add(variables)
	f.Fuzz(func(t *testing.T, text string) {
		env, _ := parseVariables(text)
		for _, v := range env {
			if strings.Index(v, "=") < 1 || strings.ContainsAny(v, "\x00\n") {
				t.Errorf("%q", v)
			}
		}
	})
}
