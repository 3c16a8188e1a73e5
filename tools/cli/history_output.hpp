// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Output that is common to the commands that replay a part of a journal.

#include <string>
#include <string_view>

#include "replay/history/verification.hpp"
#include "tools/cli/exit_code.hpp"

namespace lockstep {

/// Warns on stderr unless the replay matched the node's recorded hashes. Returns ExitCode::different on a mismatch.
ExitCode report_verification(const Verification& verification, const std::string& data);

/// Like report_verification(), for commands that omit the results after a hash mismatch. Also tells the user that
/// --ignore-mismatch shows those results.
ExitCode report_withheld(const Verification& verification, const std::string& data, bool ignore_mismatch);

/// Quotes a word for the shell, if necessary.
[[nodiscard]] std::string shell_word(std::string_view word);

/// Builds a command line to suggest to the user: "PROGRAM ARGUMENTS --data DATA", where PROGRAM is argv[0].
[[nodiscard]] std::string next_command(std::string_view arguments, const std::string& data);

}  // namespace lockstep
