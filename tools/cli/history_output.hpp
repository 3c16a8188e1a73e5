// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Output that is common to the commands that replay a part of a journal.

#include <string>
#include <string_view>

#include "replay/history/verification.hpp"
#include "tools/cli/exit_code.hpp"

namespace lockstep {

/// Prints a warning to stderr unless the replay is known to match the node. Returns ExitCode::different if it diverged.
ExitCode report_verification(const Verification& verification, const std::string& data);

/// Like report_verification(), for a command that omits diverged results unless it is given --ignore-mismatch.
ExitCode report_withheld(const Verification& verification, const std::string& data, bool ignore_mismatch);

/// Quotes a word for the shell, if necessary.
[[nodiscard]] std::string shell_word(std::string_view word);

/// Returns "PROGRAM ARGUMENTS --data DATA", with the name by which this program was started.
[[nodiscard]] std::string next_command(std::string_view arguments, const std::string& data);

}  // namespace lockstep
