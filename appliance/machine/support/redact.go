package support

import (
	"encoding/json"
	"regexp"
)

const (
	secretName  = `(?:pass(?:word|wd|phrase)?|secret|token|community|(?:access|api|private|secret|account)[_-]?key)`
	secretValue = `(?:\\"[^\n]*?\\"|"(?:[^"\\\n]|\\.)*"|'[^'\n]*'|\S+)`
)

// secretPatterns match secrets. The first group is the context, which is kept.
var secretPatterns = []*regexp.Regexp{
	regexp.MustCompile(`(?s)(-----BEGIN [A-Z ]*PRIVATE KEY-----).*?(?:-----END [A-Z ]*-----|$)`),
	regexp.MustCompile(`(raftReq|request_put).*`),        // etcd's debug log quotes whole records
	regexp.MustCompile(`(?m)(^| )[A-Za-z0-9+/]{64,}=*$`), // the rest of a key whose first line was cut off
	regexp.MustCompile(`(lunar[_-])[A-Za-z0-9_-]{40,}`),  // API, join and site tokens
	regexp.MustCompile(`(DHHC-1:|NVMeTLSkey-1:|AGE-SECRET-KEY-|\$argon2|\$[y56]\$)\S+`),
	regexp.MustCompile(`(the hook.*?[:;] )command \\*".*`), // Until 0.10: in the journal of release 0.8
	regexp.MustCompile(`(://)[^\s"]*@`),
	regexp.MustCompile(`(https?://[^\s"/?]+[/?])[^\s"]+`), // the path of a webhook is its secret
	regexp.MustCompile(`(?i)(command line(?::| parameters) |authorization: |set_credential).*`),
	regexp.MustCompile(`(?i)(` + secretName + `(?:_in)?(?:\\?"\s*:\s*| = |=)|(?:password|passphrase|secret): |` +
		`--[a-z-]*` + secretName + ` |,key=)` + secretValue),
}

// redact replaces whatever looks like a secret.
func redact(text string) string {
	for _, pattern := range secretPatterns {
		text = pattern.ReplaceAllString(text, "${1}[redacted]")
	}
	return text
}

var jsonString = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)

// redactJSON redacts each string separately, so that the document stays valid.
func redactJSON(document []byte) []byte {
	return jsonString.ReplaceAllFunc(document, func(literal []byte) []byte {
		var text string
		_ = json.Unmarshal(literal, &text) // an invalid string is dropped
		out, _ := json.Marshal(redact(text))
		return out
	})
}
