module holdfast.invalid/holdfast

go 1.27
