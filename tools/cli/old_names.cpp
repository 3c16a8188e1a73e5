// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/old_names.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <iterator>
#include <sstream>
#include <string_view>
#include <utility>

namespace lockstep {
namespace {

struct OldCommand {
  std::string_view name;
  std::string_view replacement;
};

constexpr OldCommand old_commands[] = {
    {"backup run", "backup"},
    {"backup status", "info"},
    {"backup verify", "verify"},
    {"clock accept", "recover clock"},
    {"cluster force-reconfigure", "recover force-reconfigure"},
    {"cluster promote", "cluster add"},
    {"cluster unfence", "recover unfence"},
    {"compact", "cluster compact"},
    {"explore", "dev explore"},
    {"hash compare", "cluster compare"},
    {"journal info", "info"},
    {"journal repair", "recover journal"},
    {"journal verify", "verify --files"},
    {"link", "cluster link"},
    {"lint", "dev lint"},
    {"openapi", "manifest --openapi"},
    {"replay check", "verify --invariants"},
    {"replay verify", "verify --replay"},
    {"resolve", "recover resolve"},
    {"skip", "recover skip"},
    {"snapshot restore", "restore"},
    {"snapshot take", "cluster snapshot"},
    {"unban", "recover unban"},
    // These groups are gone. With --help or without a command, they lead to their successors.
    {"clock", "recover clock"},
    {"hash", "cluster compare"},
    {"snapshot", "cluster snapshot"},
};

struct OldFlag {
  std::string_view command;  ///< By its current name. Empty for all commands.
  std::string_view name;
  std::string_view replacement;  ///< Empty if the value is now a positional argument.
};

constexpr OldFlag old_flags[] = {
    {"", "--ca-file", "--tls-ca"},
    {"backup", "--to", ""},
    {"bench", "--requests", "--count"},
    {"bench", "--threads", "--senders"},
    {"cluster compare", "--at", "--batch"},
    {"journal", "--range", ""},
    {"journal", "--since", "--from"},
    {"journal", "--until", "--to"},
    {"recover unfence", "--from", "--source"},
    {"upgrade", "--without", "--without-members"},
};

std::vector<std::string> words_of(std::string_view text) {
  std::istringstream words{std::string(text)};
  return {std::istream_iterator<std::string>(words), {}};
}

bool starts_with_command(const std::vector<std::string>& arguments, std::string_view command) {
  const std::vector<std::string> words = words_of(command);
  return std::ranges::mismatch(words, arguments).in1 == words.end();
}

void replace_command(Renamed& line) {
  const auto is_used = [&](const OldCommand& each) { return starts_with_command(line.arguments, each.name); };
  const auto* const old = std::ranges::find_if(old_commands, is_used);
  if (old == std::end(old_commands)) return;

  std::vector<std::string> arguments = words_of(old->replacement);
  arguments.insert(arguments.end(), line.arguments.begin() + std::ssize(words_of(old->name)), line.arguments.end());
  line.arguments = std::move(arguments);
  line.notes.push_back(fmt::format("`{}` is now `{}`", old->name, old->replacement));
}

/// Moves the value of the flag at `at` to the end of the arguments, behind "--". A list before it could otherwise take
/// it.
void make_positional(std::vector<std::string>& arguments, std::vector<std::string>::iterator at) {
  const std::size_t equals = at->find('=');
  const bool has_own_word = equals == std::string::npos;
  if (has_own_word && std::next(at) == arguments.end()) return;

  const std::string value = has_own_word ? *std::next(at) : at->substr(equals + 1);
  arguments.erase(at, at + (has_own_word ? 2 : 1));
  if (std::ranges::count(arguments, "--") == 0) arguments.emplace_back("--");
  arguments.push_back(value);
}

void replace_flag(Renamed& line, const OldFlag& old) {
  const auto is_flag = [&](std::string_view word) { return word.substr(0, word.find('=')) == old.name; };
  const auto options_end = std::ranges::find(line.arguments, "--");
  const auto first = std::find_if(line.arguments.begin(), options_end, is_flag);
  if (first == options_end) return;

  if (old.replacement.empty()) {
    make_positional(line.arguments, first);
    line.notes.push_back(fmt::format("`{}` is gone; pass its value as an argument", old.name));
    return;
  }
  for (auto word = first; word != options_end; ++word)
    if (is_flag(*word)) word->replace(0, old.name.size(), old.replacement);
  line.notes.push_back(fmt::format("`{}` is now `{}`", old.name, old.replacement));
}

}  // namespace

Renamed replace_old_names(std::vector<std::string> arguments) {
  Renamed line{std::move(arguments), {}};
  replace_command(line);
  for (const OldFlag& old : old_flags)
    if (starts_with_command(line.arguments, old.command)) replace_flag(line, old);
  return line;
}

}  // namespace lockstep
