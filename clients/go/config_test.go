package holdfast

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestInvalidConfigurationNamesTheProblem(t *testing.T) {
	file := func(text string) string {
		path := filepath.Join(t.TempDir(), "secret")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	valid := []string{"127.0.0.1:7400"}
	for problem, config := range map[string]Config{
		"no endpoints":       {},
		`"node" is not`:      {Endpoints: []string{"node"}},
		`"http://a:1" is no`: {Endpoints: []string{"http://a:1"}},
		`"a:70000" is not`:   {Endpoints: []string{"a:70000"}},
		"negative":           {Endpoints: valid, Timeout: -1},
		"at most 255":        {Endpoints: valid, Name: strings.Repeat("n", 256)},
		"only one of":        {Endpoints: valid, Token: "t", TokenFile: file("t")},
		"together with":      {Endpoints: valid, User: "ada"},
		"no such file":       {Endpoints: valid, TokenFile: filepath.Join(t.TempDir(), "missing")},
		"not a regular file": {Endpoints: valid, TokenFile: t.TempDir()},
		"is empty":           {Endpoints: valid, TokenFile: file("\r\ntoken")},
		"not UTF-8":          {Endpoints: valid, TokenFile: file("t\x00o\x00")},
		"if it is UTF-16":    {Endpoints: valid, TokenFile: file("-N\nN\n\x00")}, // 中上 and a newline.
		"exceeds":            {Endpoints: valid, TokenFile: file(strings.Repeat("t", 20000))},
	} {
		_, err := New(config)
		if wantError(t, err, ErrBadRequest, NotDone); err != nil && !strings.Contains(err.Error(), problem) {
			t.Errorf("got %v; want %q", err, problem)
		}
	}
	_, err := LoadTLS(file("text"), "", "")
	wantError(t, err, ErrBadRequest, NotDone)
}
