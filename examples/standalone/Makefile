# SPDX-License-Identifier: Apache-2.0
# Builds against an installed lockstep (./dev install). Copy this folder to start a new application.
CXX = g++
CXXFLAGS = -std=c++23 -O2 -g -Wall -Wextra
PKG_CONFIG = pkg-config

CPPFLAGS += $(shell $(PKG_CONFIG) --cflags lockstep)
LDLIBS += $(shell $(PKG_CONFIG) --libs lockstep)
FLATC_OPTIONS = $(shell $(PKG_CONFIG) --variable=flatc_options lockstep)

messages = shelf_generated.h shelf_bfbs_generated.h
programs = shelf shelf_client shelf_test

all: $(programs)
test: shelf_test
	./shelf_test
$(programs): %: %.cpp shelf.hpp $(messages)
	$(CXX) $(CPPFLAGS) $(CXXFLAGS) $< $(LDFLAGS) $(LDLIBS) -o $@
$(messages) &: shelf.fbs
	flatc $(FLATC_OPTIONS) $<
clean:
	rm -f $(programs) $(messages)

.PHONY: all test clean
