// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets a test case say that it cannot run on this host. ./dev test counts and names each such case.

#include <doctest/doctest.h>

#include <string>

namespace lockstep {

/// Reports that the running case leaves out some or all of its checks. The caller then returns or continues.
inline void report_skip(const std::string& reason) {
  MESSAGE("skipped: ", reason);  // tests/doctest_main.cpp looks for this prefix.
}

}  // namespace lockstep
