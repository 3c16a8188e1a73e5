// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Command-line options shared by all benchmarks.

#include <cstdint>
#include <string>
#include <vector>

namespace lockstep::bench {

struct Options {
  double seconds = 0;                 ///< Time limit for the whole run.
  double mib = 0;                     ///< Data size. 0 selects the benchmark's default.
  std::uint64_t actors = 10'000'000;  ///< Number of actors whose memory use is measured.
  std::string out = "results";        ///< Output directory; see results.hpp.
};

/// A benchmark-specific flag.
struct Switch {
  std::string name;  ///< The flag as typed, such as "--force-sqpoll".
  std::string help;
  bool* on = nullptr;
};

/// Parses the arguments. Exits after --help or a usage error.
[[nodiscard]] Options parse_options(int argc, char** argv, const std::string& description, double default_seconds,
                                    const std::vector<Switch>& switches = {});

}  // namespace lockstep::bench
