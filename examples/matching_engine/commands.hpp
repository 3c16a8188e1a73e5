// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Extra subcommands of the matching engine. Exit codes follow docs/reference/command-line.md.

#include <lockstep/client.hpp>

#include <functional>
#include <string>

#include "base/error.hpp"
#include "tools/cli/parser.hpp"

namespace matching {

/// Sends a LOBSTER message file to a node's book.
int import_command(int argc, char** argv);
/// Writes a synthetic LOBSTER message file.
int generate_command(int argc, char** argv);
/// Prints the best prices of a node's book.
int depth_command(int argc, char** argv);

/// Options that select a node and a book.
struct BookOptions {
  std::string connect;  ///< HOST:PORT
  std::string symbol;

  void add_to(lockstep::cli::Command command);
};

/// Parses the arguments and calls `run`. Prints usage errors to stderr.
int parse_and_run(lockstep::cli::Parser& parser, int argc, char** argv, const std::function<int()>& run);

/// Prints an error and returns its exit code.
int report(const lockstep::Error& error);

[[nodiscard]] lockstep::Result<lockstep::Client> connect(const std::string& endpoint);

}  // namespace matching
