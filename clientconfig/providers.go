package clientconfig

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// reference matches ${provider:key} and ${provider:path:key}.
var reference = regexp.MustCompile(`\$\{([^:{}]+):(?:([^:}]*):)?([^}]*)\}`)

const maxReferences = 16 // in one value

// A fileReader returns the contents of a file that a config provider refers to.
type fileReader func(path string) ([]byte, error)

// resolveReferences replaces references to the providers that config.providers declares (KIP-421).
// Any other ${...} is text.
func resolveReferences(s settings, all []property, read fileReader) error {
	file := byName(all)
	declared := file["config.providers"].list()
	for _, name := range slices.Sorted(maps.Keys(s)) {
		if name == tokenCommand || len(declared) == 0 {
			continue // a shell would interpret the inserted text
		}
		p := s[name]
		found := reference.FindAllStringSubmatch(p.value, maxReferences+1)
		if len(found) > maxReferences {
			return p.errorf("more than %d references to config providers", maxReferences)
		}
		var replacements []string
		for _, m := range found {
			if slices.Contains(declared, m[1]) {
				p.hidden = true
				value, err := provide(file, "config.providers."+m[1], m[2], m[3], read)
				if err != nil {
					return p.fileError(err)
				}
				replacements = append(replacements, m[0], value)
			}
		}
		if replacements != nil {
			p.value = strings.TrimSpace(strings.NewReplacer(replacements...).Replace(p.value))
			p.literal = p.value
			s[name] = p
		}
	}
	return nil
}

func byName(all []property) map[string]property {
	index := map[string]property{}
	for _, p := range all {
		index[p.name] = p
	}
	return index
}

// provide looks up a key in the provider whose properties start with prefix.
func provide(file map[string]property, prefix, path, key string, read fileReader) (string, error) {
	if list := file[prefix+".param.allowed.paths"].list(); len(list) > 0 && !slices.ContainsFunc(list, func(dir string) bool {
		rel, err := filepath.Rel(dir, path)
		return err == nil && filepath.IsLocal(rel)
	}) {
		return "", errors.New("the path is outside the config provider's allowed.paths")
	}
	if pattern := file[prefix+".param.allowlist.pattern"].value; pattern != "" {
		if ok, _ := regexp.MatchString("^(?:"+pattern+")$", key); !ok {
			return "", errors.New("the variable does not match the config provider's allowlist.pattern")
		}
	}
	switch filepath.Ext(file[prefix+".class"].value) {
	case ".EnvVarConfigProvider":
		if value, ok := os.LookupEnv(key); ok {
			return value, nil
		}
		return "", errors.New("the environment variable that it refers to is not set")
	case ".DirectoryConfigProvider":
		data, err := read(filepath.Join(path, filepath.Base(key)))
		return string(data), err
	case ".FileConfigProvider":
		data, err := read(path)
		if err != nil {
			return "", err
		}
		all, err := parseProperties(data)
		if p, ok := byName(all)[key]; ok || err != nil {
			return p.value, err
		}
		return "", errors.New("the file that it refers to lacks that key")
	}
	return "", errors.New("the config provider's class must be FileConfigProvider, DirectoryConfigProvider or EnvVarConfigProvider")
}
