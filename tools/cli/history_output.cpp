// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/history_output.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cctype>
#include <cerrno>
#include <cstdio>

namespace lockstep {

ExitCode report_verification(const Verification& verification, const std::string& data) {
  if (verification.verdict == Verification::Verdict::equal) return ExitCode::success;
  std::fflush(stdout);
  if (verification.verdict == Verification::Verdict::incomplete) {
    fmt::print(stderr,
               "note: these values come from this replay and may differ from the values that the node had: {}\n",
               verification.reason);
    return ExitCode::success;
  }
  fmt::print(stderr,
             "DIVERGED: this replay does not show what the node computed: {}\n"
             "Use the build that wrote the journal. If this is that build, run: {}\n"
             "If two members of a cluster differ, `replay bisect` shows the values that each one computed.\n",
             verification.reason, next_command("replay verify --matrix", data));
  return ExitCode::different;
}

ExitCode report_withheld(const Verification& verification, const std::string& data, bool ignore_mismatch) {
  const ExitCode code = report_verification(verification, data);
  if (code == ExitCode::different && !ignore_mismatch)
    fmt::print(stderr, "To see what this build computes after batch {}, add --ignore-mismatch.\n",
               verification.equal_up_to_batch);
  return code;
}

std::string shell_word(std::string_view word) {
  const auto is_plain = [](char c) {
    return std::isalnum(static_cast<unsigned char>(c)) != 0 || std::string_view("_-+./:,=@").contains(c);
  };
  if (!word.empty() && std::ranges::all_of(word, is_plain)) return std::string(word);
  std::string quoted = "'";
  for (const char c : word) quoted += c == '\'' ? std::string("'\\''") : std::string(1, c);
  return quoted + '\'';
}

std::string next_command(std::string_view arguments, const std::string& data) {
  return fmt::format("{} {} --data {}", shell_word(program_invocation_name), arguments, shell_word(data));
}

}  // namespace lockstep
