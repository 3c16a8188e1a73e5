module deposit

go 1.19
