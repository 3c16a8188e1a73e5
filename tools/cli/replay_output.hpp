// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The output that `replay` and `verify` have in common.

#include <fmt/format.h>

#include <cstdint>
#include <nlohmann/json.hpp>
#include <string>
#include <string_view>

#include "base/error.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/checks/comparison.hpp"
#include "replay/core/data_directory.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {

/// Prints the start of a message's text as an indented line.
inline void print_message(std::string_view text) {
  const std::string start = fmt::format("{:.500}", text);
  fmt::print("  {}{}\n", start, start.size() < text.size() ? " [...]" : "");
}

/// Builds the argument for JsonStream::finish(): the schema name, and a command's summary or error.
template <class Summary>
nlohmann::json json_summary(const char* schema, const Result<Summary>& summary) {
  nlohmann::json members = summary ? nlohmann::json(*summary) : nlohmann::json{{"error", summary.error().message}};
  members["schema"] = schema;
  return members;
}

/// Runs `compare` on the data directory `data` and shows a progress bar. If `json` is set, also prints the result or
/// the error as JSON.
template <class Report, class Options>
Result<Report> run_comparison(Result<Report> (*compare)(const DataDirectory&, const Options&),
                              const Application& application, const std::string& data, Options options, bool json) {
  constexpr std::uint64_t steps = 1000;
  Progress progress("comparing", "steps", steps);
  options.progress = [&](double fraction) { progress.update(static_cast<std::uint64_t>(fraction * steps)); };
  PosixDisk disk;
  const auto directory = DataDirectory::open(disk, data, application);
  Result<Report> result = directory ? compare(*directory, options) : std::unexpected(directory.error());
  progress.finish();
  if (json)
    print_json_line(result ? nlohmann::json(*result)
                           : nlohmann::json{{"verdict", "failed"}, {"error", result.error().message}});
  return result;
}

inline std::string compared_range(const BaselineReplay& baseline) {
  return fmt::format("{} from seq {} to seq {}", pluralize(baseline.invocations, "invocation"), baseline.from.seq + 1,
                     baseline.to.seq);
}

}  // namespace lockstep
