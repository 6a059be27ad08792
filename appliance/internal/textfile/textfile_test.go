package textfile

import (
	"bytes"
	"errors"
	"testing"
	"unicode/utf8"
)

func TestDecode(t *testing.T) {
	const text = "a = \"b\"\r\n"
	little, big := []byte{}, []byte{}
	for _, b := range []byte(text) {
		little, big = append(little, b, 0), append(big, 0, b)
	}
	for name, data := range map[string][]byte{
		"plain": []byte(text), "UTF-8 with a mark": []byte("\xef\xbb\xbf" + text),
		"UTF-16 LE": append([]byte("\xff\xfe"), little...), "UTF-16 BE": append([]byte("\xfe\xff"), big...),
		"UTF-16 LE without a mark": little, "UTF-16 BE without a mark": big,
	} {
		if got, err := Decode(data); err != nil || string(got) != text {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
	if got, err := Decode([]byte("\xff\xfe\xfc\x00\x3d\xd8\x00\xde")); err != nil || string(got) != "ü😀" {
		t.Errorf("%q, %v", got, err)
	}
	for _, data := range []string{"a\rb\r", "a\x00\r\x00b\x00\r\x00", "\xfe\xff\x00a\x00\r\x00b\x00\r"} {
		if got, err := Decode([]byte(data)); err != nil || string(got) != "a\nb\n" {
			t.Errorf("%q: %q, %v", data, got, err)
		}
	}
	var e *EncodingError
	if _, err := Decode([]byte("a\nb\n# f\xfcr")); !errors.As(err, &e) || e.Line != 3 || e.Byte != 0xfc {
		t.Errorf("Latin-1: %v", err)
	}
	for _, short := range []string{"", "a", "\x00", "\x00\x00\x00\x00"} {
		if got, err := Decode([]byte(short)); err != nil || string(got) != short {
			t.Errorf("%q: %q, %v", short, got, err)
		}
	}
}

func FuzzDecode(f *testing.F) {
	for _, s := range []string{"a", "\xff\xfea\x00", "\xfe\xff\x00a", "\xef\xbb\xbfa", "a\x00b\x00", "\xff"} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		got, err := Decode(data)
		if err == nil && !utf8.Valid(got) {
			t.Errorf("%q is no UTF-8", got)
		}
		if again, err2 := Decode(got); err == nil && utf8.Valid(data) && !bytes.HasPrefix(got, bomUTF8) && !bytes.Contains(got, []byte{0}) && (err2 != nil || !bytes.Equal(again, got)) {
			t.Errorf("%q becomes %q, %v", got, again, err2)
		}
	})
}
