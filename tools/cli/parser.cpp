// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/parser.hpp"

#include <fmt/core.h>

#include <CLI/CLI.hpp>
#include <algorithm>
#include <charconv>
#include <sstream>
#include <utility>

#include "base/text.hpp"

namespace lockstep::cli {
namespace {

/// Accepts only decimal integers in range. CLI11 alone maps -1 and overflow to the maximum, and reads 010 as octal.
CLI::Validator integer_in_range(std::uint64_t lowest, std::uint64_t highest) {
  return {[=](const std::string& text) {
            const auto number = parse_decimal<std::uint64_t>(text);
            if (number && *number >= lowest && *number <= highest) return std::string();
            return fmt::format("must be an integer of at least {}{}, not '{}'", lowest,
                               highest == UINT64_MAX ? std::string() : fmt::format(" and at most {}", highest), text);
          },
          "", "whole"};
}

/// Validates a rate per second. CLI::Range would accept NaN. CLI11 prints the option's name before the message.
CLI::Validator valid_rate() {
  return {[](const std::string& text) {
            double number = 0;
            const char* const end = text.data() + text.size();
            const auto [rest, error] = std::from_chars(text.data(), end, number);
            if (error == std::errc{} && rest == end && number >= 0 && number <= 1e9) return std::string();
            return fmt::format("must be a number from 0 to 1e9, not '{}'", text);
          },
          "", "rate"};
}

/// Returns the message for a parse error. The message lists the valid commands, or refers to --help.
std::string usage_error(const CLI::App& app, const CLI::ParseError& error, const std::vector<std::string>& arguments) {
  const CLI::App* command = &app;
  std::string path = app.get_name();
  for (std::size_t i = 1;; ++i) {
    const auto all = command->get_subcommands([](const CLI::App*) { return true; });
    if (all.empty()) break;
    const std::string word = i < arguments.size() && !arguments[i].starts_with('-') ? arguments[i] : std::string();
    const auto named = std::ranges::find(all, word, [](const CLI::App* each) { return each->get_name(); });
    if (named == all.end() && command->get_require_subcommand_min() == 0) break;
    if (named == all.end()) {
      const auto visible = command->get_subcommands([](const CLI::App* each) { return !each->get_group().empty(); });
      const std::string available = join(visible, ", ", [](const CLI::App* each) { return each->get_name(); });
      const std::string what = !word.empty()          ? fmt::format("unknown command '{}'", word)
                               : i < arguments.size() ? fmt::format("unexpected option '{}'", arguments[i])
                                                      : "missing command";
      return fmt::format("{}; commands for {}: {}", what, path, available);
    }
    command = *named;
    path += " " + word;
  }
  std::string what = error.what();
  const std::vector<std::string> unexpected = app.remaining(true);
  for (const std::string& argument : arguments) {
    if (std::ranges::find(unexpected, argument) == unexpected.end()) continue;
    what = fmt::format("unexpected argument '{}'", argument);
    break;
  }
  return fmt::format("{}; run `{} --help` for usage", what, path);
}

}  // namespace

Option Option::required() {
  return Option(option_->required());
}

Option Option::check(std::string (*problem)(const std::string&)) {
  return Option(option_->check(problem));
}

Option Option::comma_separated() {
  return Option(option_->delimiter(','));
}

Option Option::show_default() {
  return Option(option_->capture_default_str());
}

Option Option::show_range(const std::string& range) {
  option_->get_validator(0)->description(range);
  return *this;
}

Option Option::hidden() {
  return Option(option_->group(""));
}

Command Command::section(const char* heading) const {
  Command copy = *this;
  copy.heading_ = heading;
  return copy;
}

Command Command::add(const char* name, const char* help, Action action) {
  Command command(app_->add_subcommand(name, help)->group(heading_), selected_);
  command.app_->require_subcommand(1);
  if (action) command.set_action(std::move(action));
  return command;
}

void Command::set_action(Action action) {
  app_->require_subcommand(0, 1);
  app_->callback([app = app_, selected = selected_, stored = std::move(action)] {
    if (app->get_subcommands().empty()) *selected = stored;
  });
}

void Command::set_footer(const std::string& footer) {
  app_->footer(footer);
}

void Command::set_version(const char* version) {
  app_->set_version_flag("--version", version);
}

Option Command::text(const char* name, std::string* target, const char* help) {
  return Option(app_->add_option(name, *target, help));
}

Option Command::text(const char* name, const std::function<void(const std::string&)>& store, const char* help) {
  return Option(app_->add_option_function<std::string>(name, store, help));
}

Option Command::list(const char* name, std::vector<std::string>* target, const char* help) {
  return Option(app_->add_option(name, *target, help));
}

Option Command::choice(const char* name, std::string* target, const char* help,
                       const std::vector<std::string>& values) {
  return Option(app_->add_option(name, *target, help)->check(CLI::IsMember(values)));
}

Option Command::integer(const char* name, Integer target, const char* help, std::uint64_t lowest,
                        std::uint64_t highest) {
  CLI::Option* option = std::visit([&](auto* value) { return app_->add_option(name, *value, help); }, target);
  return Option(option->check(integer_in_range(lowest, highest)));
}

Option Command::rate(const char* name, double* per_second, const char* help) {
  return Option(app_->add_option(name, *per_second, help)->check(valid_rate()));
}

void Command::flag(const char* name, bool* target, const char* help) {
  app_->add_flag(name, *target, help);
}

void Command::data_directory(std::string* target, const char* help, std::string* next) {
  // The directory can be given as the first positional argument or with --data. In `RANGE --data DIR`, CLI11 therefore
  // assigns both RANGE and DIR to this option. Keep DIR, and move RANGE to the next positional argument.
  CLI::callback_t store = [target, next](const CLI::results_t& values) {
    *target = values.back();
    if (next != nullptr && values.size() == 2) *next = values.front();
    return values.size() <= 2;
  };
  CLI::Option* option = app_->add_option("DIR,--data", std::move(store), help)->type_name("TEXT")->required();
  if (next != nullptr) option->take_all();
}

Parser::Parser(const char* description, const char* name) : app_(std::make_unique<CLI::App>(description, name)) {
  app_->require_subcommand(1);
}

Parser::~Parser() = default;

Result<ExitCode> Parser::run(int argc, char** argv) {
  try {
    app_->parse(argc, argv);
  } catch (const CLI::ParseError& error) {
    if (error.get_exit_code() != 0) return fail(ErrorCode::usage, usage_error(*app_, error, {argv, argv + argc}));
    std::ostringstream text;  // CLI11 also throws for --help and --version.
    app_->exit(error, text, text);
    fmt::print("{}", text.str());
    return ExitCode::success;
  }
  return selected_();
}

}  // namespace lockstep::cli
