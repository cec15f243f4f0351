module drachma

go 1.24
