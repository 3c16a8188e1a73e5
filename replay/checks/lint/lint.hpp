// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Searches the machine code of the running program for causes of nondeterminism that its handlers can reach. Runs no
/// handler. Queries are not checked, because they cannot change the state. See docs/reference/lint.md.

#include <cstddef>
#include <nlohmann/json_fwd.hpp>
#include <set>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "lockstep/application.hpp"
#include "replay/checks/lint/rules.hpp"
#include "runtime/crash/symbolizer.hpp"

namespace lockstep::lint {

/// The violations of one determinism rule on one line of user code.
struct Finding {
  const Rule* rule = nullptr;
  SourceLine place = {};
  std::string source = {};                 ///< Text of the line, if the file is readable.
  std::set<std::string> subjects = {};     ///< The functions, variables or instructions that break the rule.
  std::vector<std::string> handlers = {};  ///< Such as "bank.Branch on bank.Deposit".
  std::vector<SourceFrame> chain = {};     ///< The user's functions from the first handler to `place`.
  std::string reason = {};                 ///< The reason in a `lockstep-lint: allow` comment or an Exemption.

  /// Returns the subjects, separated by commas.
  [[nodiscard]] std::string subject() const;
};

/// The result of checking the handlers for nondeterminism. Each list is sorted by file and line.
struct Report {
  std::size_t handlers = 0;
  std::vector<Finding> findings = {};
  std::vector<Finding> accepted = {};
  std::vector<Finding> not_followed = {};

  /// Returns false if some rules were skipped for lack of debug information or source files.
  [[nodiscard]] bool is_complete() const;
  [[nodiscard]] nlohmann::json json() const;
};

/// Searches the handlers' machine code for nondeterminism. Fails with ErrorCode::incomplete if debug information or
/// objdump is missing, or if the architecture is not x86-64.
[[nodiscard]] Result<Report> check(const Application& application);

}  // namespace lockstep::lint
