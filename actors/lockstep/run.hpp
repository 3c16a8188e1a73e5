// SPDX-License-Identifier: Apache-2.0
#pragma once

/// run() is the entry point of a lockstep program. It provides all the standard subcommands; `--help` lists them.
///
///     int main(int argc, char** argv) { return lockstep::run<Bank>(argc, argv); }

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "lockstep/application.hpp"
#include "lockstep/detail/codec_factory.hpp"
#include "lockstep/generator.hpp"
#include "lockstep/load_command.hpp"

namespace lockstep {

/// An application-defined subcommand.
struct ProgramCommand {
  const char* name = nullptr;
  const char* description = nullptr;            ///< One line for `--help`.
  int (*run)(int argc, char** argv) = nullptr;  ///< Takes the arguments after the program name; returns the exit code.
};

/// Optional program features. The referenced objects must outlive run().
struct Program {
  detail::CodecFactory resp = nullptr;  ///< Serves the port `[node] resp`. Only examples/kv has such a codec.
  void (*load)(std::uint64_t index, LoadCommand& command) = nullptr;  ///< Enables `bench` and generates its requests.
  std::span<const ProgramCommand> commands = {};
  /// Identifies this version of the program. Raise it by 1 for each upgrade (docs/guides/upgrades.md).
  std::uint32_t release = 1;
  /// Names of actor types that the previous release had. The upgrade deletes all their actors.
  std::vector<std::string> retired_actors = {};
  void (*generate)(Generator& generator) = nullptr;  ///< Adds requests to those that `explore` generates.
};

/// Parses the command line, runs the subcommand and returns its exit code.
[[nodiscard]] int run_program(const Application& application, const Program& program, int argc, char** argv);

template <class... Actors>
[[nodiscard]] int run(int argc, char** argv, const Program& program = {}) {
  return run_program(application<Actors...>(), program, argc, argv);
}

}  // namespace lockstep
