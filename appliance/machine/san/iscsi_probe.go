package san

import (
	"bytes"
	"cmp"
	"crypto/md5"
	"crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math"
	"strconv"
	"strings"

	"lunar/appliance/api"
	"lunar/iscsi/pdu"
)

// The probe speaks the login phase of RFC 7143 itself. iscsiadm has one error for a wrong secret and for a missing
// permission, takes secrets only as arguments, and cannot try new credentials without ending the working session.

const (
	maxLoginRounds = 8         // requests until a target changes the stage
	maxTextRounds  = 1024      // responses to SendTargets
	maxTargetList  = 256 << 10 // bytes of their text
)

var (
	errNotAdmitted = errors.New("the array does not admit the initiator")
	errNotISCSI    = errors.New("the portal accepts connections, but does not answer as an iSCSI target")
)

// redirectError is the address at which a target wants the login.
type redirectError string

func (r redirectError) Error() string { return fmt.Sprintf("the array redirects to %.60q", string(r)) }

// loginProbe is one connection to a portal. Its ISID is random, so it replaces no session.
type loginProbe struct {
	conn      io.ReadWriter
	initiator string
	target    string // empty for discovery
	chap      api.SANCredentials

	isid          [6]byte
	cmdSN, statSN uint32
	keys          map[string]string // all that the target has sent during the login
}

// begin prepares a new login, and returns the keys that its first request needs.
func (p *loginProbe) begin() []string {
	p.keys = map[string]string{}
	p.statSN = 0
	p.isid[0] = 0x80
	_, _ = rand.Read(p.isid[1:]) // never fails
	if p.target == "" {
		return []string{"InitiatorName=" + p.initiator, "SessionType=Discovery"}
	}
	return []string{"InitiatorName=" + p.initiator, "SessionType=Normal", "TargetName=" + p.target}
}

// authenticate completes the security stage.
func (p *loginProbe) authenticate() error {
	keys := p.begin()
	if p.chap.User == "" {
		return p.finishStage(pdu.StageSecurity, pdu.StageOperational, append(keys, "AuthMethod=None")...)
	}
	if _, err := p.login(0, append(keys, "AuthMethod=CHAP,None")...); err != nil {
		return err
	}
	switch {
	case p.keys["AuthMethod"] == "CHAP":
		return p.answerChallenge()
	case p.chap.MutualUser != "":
		return fmt.Errorf("mutual %s is set, but the array does not use %[1]s", p.chapKind())
	}
	return p.finishStage(pdu.StageSecurity, pdu.StageOperational)
}

func (p *loginProbe) chapKind() string {
	if p.target == "" {
		return "discovery CHAP"
	}
	return "CHAP"
}

func (p *loginProbe) answerChallenge() error {
	if _, err := p.login(0, "CHAP_A=5"); err != nil {
		return err
	}
	id, err := strconv.ParseUint(p.keys["CHAP_I"], 0, 8)
	challenge := decodeBinary(p.keys["CHAP_C"])
	if err != nil || len(challenge) == 0 {
		return errors.New("the array sent no valid CHAP challenge for MD5")
	}
	keys := []string{
		"CHAP_N=" + p.chap.User, fmt.Sprintf("CHAP_R=%#x", chapResponse(byte(id), p.chap.Secret, challenge)),
	}
	if p.chap.MutualUser == "" {
		return p.finishStage(pdu.StageSecurity, pdu.StageOperational, keys...)
	}
	ownID, ownChallenge := byte(id+1), make([]byte, md5.Size)
	_, _ = rand.Read(ownChallenge) // never fails
	keys = append(keys, fmt.Sprint("CHAP_I=", ownID), fmt.Sprintf("CHAP_C=%#x", ownChallenge))
	if err := p.finishStage(pdu.StageSecurity, pdu.StageOperational, keys...); err != nil {
		return err
	}
	if p.keys["CHAP_N"] != p.chap.MutualUser ||
		!bytes.Equal(decodeBinary(p.keys["CHAP_R"]), chapResponse(ownID, p.chap.MutualSecret, ownChallenge)) {
		return fmt.Errorf("the array has a different mutual %s user or secret", p.chapKind())
	}
	return nil
}

func chapResponse(id byte, secret string, challenge []byte) []byte {
	sum := md5.Sum(append(append([]byte{id}, secret...), challenge...))
	return sum[:]
}

// decodeBinary decodes a binary value (§6.1), or returns nil.
func decodeBinary(text string) (value []byte) {
	var err error
	switch strings.ToLower(text[:min(len(text), 2)]) {
	case "0x":
		value, err = hex.DecodeString(strings.Repeat("0", len(text)%2) + text[2:])
	case "0b":
		value, err = base64.StdEncoding.DecodeString(text[2:])
	}
	if err != nil {
		return nil
	}
	return value
}

func (p *loginProbe) finishStage(current, next pdu.Stage, keys ...string) error {
	for range maxLoginRounds {
		if done, err := p.login(pdu.LoginFlags(true, false, current, next), keys...); done || err != nil {
			return err
		}
		keys = nil
	}
	return errors.New("the array does not complete the login")
}

// login sends one Login Request, and reports whether the target has changed the stage.
func (p *loginProbe) login(flags byte, keys ...string) (bool, error) {
	var h pdu.Header
	h.Reset(pdu.OpLoginRequest, flags)
	h.SetImmediate()
	*pdu.LoginRequest{Header: &h}.ISID() = p.isid
	text, err := p.exchange(&h, pdu.OpLoginResponse, keys...)
	if err != nil {
		return false, err
	}
	pairs, err := pdu.ParseText(text)
	if err != nil {
		return false, errNotISCSI
	}
	for _, pair := range pairs {
		p.keys[pair.Key] = pair.Value
	}
	return h.Final(), p.refusal(pdu.LoginResponse{Header: &h}.Status())
}

// refusal names the cause of a login status.
func (p *loginProbe) refusal(status pdu.LoginStatus) error {
	const redirectionClass = 1
	switch rejected := status == pdu.LoginAuthFailure || p.keys["AuthMethod"] == pdu.Rejected; {
	case rejected && p.chap.User == "":
		return fmt.Errorf("the array requires a %s user and secret", p.chapKind())
	case rejected && p.chap.MutualUser != "":
		return fmt.Errorf("the array rejected the %s user or secret, or has no mutual secret", p.chapKind())
	case rejected:
		return fmt.Errorf("the array rejected the %s user or secret", p.chapKind())
	case status == pdu.LoginSuccess:
		return nil
	case status>>8 == redirectionClass:
		return redirectError(p.keys["TargetAddress"])
	case status == pdu.LoginForbidden:
		return fmt.Errorf("%w %s", errNotAdmitted, p.initiator)
	case status == pdu.LoginNotFound, status == pdu.LoginTargetRemoved:
		return fmt.Errorf("%w %s, or has no such target", errNotAdmitted, p.initiator)
	case status >= pdu.LoginTargetError:
		return fmt.Errorf("the array cannot serve the target now (login status %#04x)", uint16(status))
	}
	return fmt.Errorf("the array refused the login with status %#04x", uint16(status))
}

// portalGroup returns the tag that the target has declared.
func (p *loginProbe) portalGroup() string {
	tag, _ := strconv.ParseUint(cmp.Or(p.keys["TargetPortalGroupTag"], "1"), 0, 16) // the login corrects a wrong tag
	return strconv.FormatUint(tag, 10)
}

// sendTargets returns the advertised targets, after authenticate.
func (p *loginProbe) sendTargets() ([]endpoint, error) {
	if err := p.finishStage(pdu.StageOperational, pdu.StageFull, "HeaderDigest=None", "DataDigest=None",
		"MaxRecvDataSegmentLength=32768"); err != nil {
		return nil, err
	}
	var list []byte
	keys, transfer := []string{"SendTargets=All"}, uint32(math.MaxUint32)
	for round := 0; round < maxTextRounds && len(list) <= maxTargetList; round++ {
		var h pdu.Header
		h.Reset(pdu.OpTextRequest, pdu.FlagFinal)
		h.SetITT(1)
		h.SetTTT(transfer)
		text, err := p.exchange(&h, pdu.OpTextResponse, keys...)
		if err != nil {
			return nil, err
		}
		p.cmdSN++
		list = append(list, text...)
		if h.Final() {
			return parseTargets(string(list)), nil
		}
		keys, transfer = nil, h.TTT()
	}
	return nil, errors.New("the array's list of targets is too long; name one target")
}

// parseTargets returns one endpoint for each address of each target. The portal is empty if a target lists no address.
func parseTargets(list string) (found []endpoint) {
	for _, record := range strings.Split("\x00"+list, "\x00TargetName=")[1:] {
		pairs := strings.Split(record, "\x00")
		if !targetForm.MatchString(pairs[0]) {
			continue
		}
		before := len(found)
		for _, pair := range pairs[1:] {
			address, isAddress := strings.CutPrefix(pair, "TargetAddress=")
			if portal, err := parseTargetAddress(address); isAddress && err == nil {
				found = append(found, endpoint{portal: portal, target: pairs[0]})
			}
		}
		if len(found) == before {
			found = append(found, endpoint{target: pairs[0]})
		}
	}
	return found
}

// parseTargetAddress returns the portal of HOST[:PORT][,TAG].
func parseTargetAddress(text string) (string, error) {
	text, _, _ = strings.Cut(text, ",")
	return parsePortal(text, defaultPorts[api.SANISCSI])
}

// exchange sends the request h. It returns the response's text, and leaves the response's header in h.
func (p *loginProbe) exchange(h *pdu.Header, want pdu.Opcode, keys ...string) ([]byte, error) {
	const ownSN, expectedSN = 24, 28 // offsets in requests and in responses
	var text []byte
	for _, key := range keys {
		text = append(append(text, key...), 0)
	}
	h.SetDataLen(len(text))
	binary.BigEndian.PutUint32(h[ownSN:], p.cmdSN)
	binary.BigEndian.PutUint32(h[expectedSN:], p.statSN)
	_, err := p.conn.Write(bytes.Join([][]byte{h[:], text, make([]byte, pdu.Pad(len(text)))}, nil))
	if err == nil {
		_, err = io.ReadFull(p.conn, h[:])
	}
	if err != nil || h.Opcode() != want || h.AHSLen() != 0 || h.DataLen() > maxTargetList {
		return nil, errNotISCSI
	}
	p.statSN = binary.BigEndian.Uint32(h[ownSN:]) + 1
	text = make([]byte, h.DataLen()+pdu.Pad(h.DataLen()))
	if _, err := io.ReadFull(p.conn, text); err != nil {
		return nil, errNotISCSI
	}
	return text[:h.DataLen()], nil
}
