// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Declares and parses a command line. This interface hides CLI11, which takes ten seconds to compile in every source
/// that uses it. Command and Option are handles into a Parser. Option targets must outlive Parser::run().
///
///     auto options = std::make_shared<SkipOptions>();
///     cli::Command command = parent.add("skip", "Skip a message", [options] { return skip_command(*options); });
///     command.text("INVOCATION", &options->invocation, "ID of the invocation").required();

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "base/error.hpp"
#include "base/exit_code.hpp"

namespace CLI {
class App;
class Option;
}  // namespace CLI

namespace lockstep::cli {

using Action = std::function<ExitCode()>;

class Option {
 public:
  explicit Option(CLI::Option* option) : option_(option) {}

  Option required();
  /// Lets a list be separated by commas as well as spaces.
  Option comma_separated();
  /// Rejects a value for which `problem` returns a non-empty text.
  Option check(std::string (*problem)(const std::string&));
  /// Shows the bound variable's initial value as the default in the help text.
  Option show_default();
  /// Describes the valid values of an integer in the help text.
  Option show_range(const std::string& range);
  /// Omits the option from the help text. Use it for options that only a parent process passes.
  Option hidden();

 private:
  CLI::Option* option_;
};

class Command {
 public:
  using Integer = std::variant<int*, std::uint32_t*, std::uint64_t*, std::optional<std::uint64_t>*>;

  Command(CLI::App* app, Action* selected) : app_(app), selected_(selected) {}

  /// Adds a subcommand. `action` runs unless one of its own subcommands is given. Without it, one is required.
  Command add(const char* name, const char* help, Action action = {});
  /// Returns a handle whose add() lists subcommands under `heading` in the help text.
  [[nodiscard]] Command section(const char* heading) const;
  /// Returns a handle whose add() omits subcommands from the help text and from error messages.
  [[nodiscard]] Command hidden() const { return section(""); }
  void set_action(Action action);
  /// Sets the end of the help text. Subcommands added later inherit it.
  void set_footer(const std::string& footer);
  void set_version(const char* version);

  /// These functions add an option, or a positional argument if `name` does not start with a dash.
  Option text(const char* name, std::string* target, const char* help);
  Option text(const char* name, const std::function<void(const std::string&)>& store, const char* help);
  Option list(const char* name, std::vector<std::string>* target, const char* help);
  Option choice(const char* name, std::string* target, const char* help, const std::vector<std::string>& values);
  Option integer(const char* name, Integer target, const char* help, std::uint64_t lowest = 0,
                 std::uint64_t highest = UINT64_MAX);
  Option rate(const char* name, double* per_second, const char* help);
  void flag(const char* name, bool* target, const char* help);
  /// Adds a required directory, given as the first positional argument or as `--data DIR`. If the command has a second
  /// positional argument, pass its target as `next`, so that the argument may precede `--data`.
  void data_directory(std::string* target, const char* help, std::string* next = nullptr);
  void json_flag(bool* target) { flag("--json", target, "Print the result as JSON"); }

 private:
  CLI::App* app_;
  Action* selected_;
  const char* heading_ = "Commands";
};

class Parser {
 public:
  /// `name` is the program name in the help text. If it is empty, argv[0] is used.
  explicit Parser(const char* description, const char* name = "");
  ~Parser();

  [[nodiscard]] Command root() { return {app_.get(), &selected_}; }
  /// Names the value of each flag in the help text, in all commands that have it. An entry is like {"--data", "DIR"}.
  /// Call this function and the next one after adding the commands.
  void name_values(std::span<const std::pair<std::string_view, std::string_view>> names);
  /// Adds each command line, which omits the program's name, to the help text of the command that it runs. A group of
  /// commands without an example gets that of its first command. Ignores the lines of unknown commands.
  void add_examples(std::span<const std::string_view> examples);
  /// Runs the selected command's action, or prints the help text or version. Fails if the arguments are invalid.
  [[nodiscard]] Result<ExitCode> run(int argc, char** argv);

 private:
  std::unique_ptr<CLI::App> app_;
  Action selected_;
};

}  // namespace lockstep::cli
