module holdfast/interop/native_go

go 1.27.0

require (
	github.com/anishathalye/porcupine v1.3.1
	github.com/kvtools/valkeyrie v1.0.0
	holdfast.invalid/holdfast v0.0.0
)

require (
	github.com/davecgh/go-spew v1.1.1 // indirect
	github.com/kr/text v0.2.0 // indirect
	github.com/pmezard/go-difflib v1.0.0 // indirect
	github.com/stretchr/testify v1.8.0 // indirect
	gopkg.in/yaml.v3 v3.0.1 // indirect
)

replace holdfast.invalid/holdfast => ../../../clients/go
