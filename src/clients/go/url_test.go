package quorate_test

import (
	"strings"
	"testing"

	"quorate.invalid/quorate"
)

func TestURLsNameSeveralNodes(t *testing.T) {
	for url, want := range map[string]string{
		"redis://u:a%40,b@h1:7001,h2:7002,[::1]:7003/3":                "h1:7001 h2:7002 [::1]:7003",
		"rediss://u:a@,b@h1:7001/3?node=h2:7002&node=[::1]:7003":       "h1:7001 h2:7002 [::1]:7003",
		"redis://u:a%40%2Cb@h1,[::1]?db=3&node=h3:7003&read_timeout=1": "h1:6379 [::1]:6379 h3:7003",
	} {
		nodes, options, err := quorate.ParseURL(url)
		if err != nil || strings.Join(nodes, " ") != want {
			t.Fatalf("%s: nodes %v, error %v", url, nodes, err)
		}
		checksEachHost := options.TLSConfig != nil && options.TLSConfig.ServerName == ""
		if options.Username != "u" || options.Password != "a@,b" || options.DB != 3 || checksEachHost != strings.HasPrefix(url, "rediss") {
			t.Errorf("%s: %+v", url, options)
		}
	}
}

func TestErrorsOfURLsHideThePassword(t *testing.T) {
	for _, url := range []string{
		"u:secret@h1", "http://u:secret@h1", "redis://u:secret", "redis://u:secret@", "redis://u:secret@h1,,h2", "redis://u:secret@h1:x",
		"redis://u:secret@h1:70000", "redis://u:secret@::1", "redis://u:secret@h1/x", "redis://u:secret@h1?node=",
		"redis://u:secret@h1?a=b", "redis://u:secret%zz@h1", "redis://u:1/secret@h1", "redis://u:1?secret@h1", "redis://u:1#secret@h1",
	} {
		if _, _, err := quorate.ParseURL(url); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", url, err)
		}
	}
}
