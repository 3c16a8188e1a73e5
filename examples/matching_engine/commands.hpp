// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Extra subcommands of the matching engine. Exit codes follow docs/reference/command-line.md.

#include <lockstep/client.hpp>

#include <CLI/CLI.hpp>
#include <cstdint>
#include <string>

#include "base/error.hpp"

namespace matching {

/// Sends a LOBSTER message file to a node's book.
int import_command(int argc, char** argv);
/// Writes a synthetic LOBSTER message file.
int generate_command(int argc, char** argv);
/// Prints the best prices of a node's book.
int depth_command(int argc, char** argv);

/// Accepts a decimal integer >= `lowest`. CLI11 alone would parse -1 as 18446744073709551615.
[[nodiscard]] CLI::Validator integer_at_least(std::uint64_t lowest);

/// Options that select a node and a book.
struct BookOptions {
  std::string connect;  ///< HOST:PORT
  std::uint64_t symbol = 1;

  void add_to(CLI::App& app);
};

/// Parses the arguments and calls `run`. Prints usage errors to stderr.
template <class Run>
int parse_and_run(CLI::App& app, int argc, char** argv, Run run) {
  try {
    app.parse(argc, argv);
  } catch (const CLI::ParseError& error) {
    constexpr int usage = 2;
    return app.exit(error) == 0 ? 0 : usage;
  }
  return run();
}

/// Prints an error and returns its exit code.
int report(const lockstep::Error& error);

[[nodiscard]] lockstep::Result<lockstep::Client> connect(const std::string& endpoint);

}  // namespace matching
