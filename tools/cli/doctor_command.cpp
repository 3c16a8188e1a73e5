// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/commands.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <memory>
#include <nlohmann/json.hpp>
#include <string_view>
#include <utility>
#include <vector>

#include "runtime/io/io_caps.hpp"
#include "tools/cli/doctor/host_report.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct DoctorOptions {
  std::string data;  ///< Directory whose disk is checked; empty for the current one.
  bool json = false;
};

ExitCode doctor_command(const DoctorOptions& options) {
  std::error_code ignored;
  if (std::filesystem::exists(options.data, ignored) && !std::filesystem::is_directory(options.data, ignored))
    return report(
        {ErrorCode::usage, fmt::format("{} is a file; specify a directory, which need not exist yet", options.data)});
  std::vector<io::Capability> rows = io::probe_io_uring();
  for (io::Capability& row : io::probe_host(options.data)) rows.push_back(std::move(row));
  if (options.json) {
    nlohmann::json out{{"schema", "lockstep.doctor/1"}, {"features", nlohmann::json::array()}};
    for (const io::Capability& row : rows)
      out["features"].push_back({{"feature", row.feature},
                                 {"ok", row.good},
                                 {"value", row.here},
                                 {"fallback", row.instead},
                                 {"remedy", row.remedy}});
    print_json_line(out);
    return ExitCode::success;
  }
  std::size_t feature_width = 7;
  std::size_t here_width = 5;
  for (const io::Capability& row : rows) {
    feature_width = std::max(feature_width, row.feature.size());
    here_width = std::max(here_width, row.here.size());
  }
  const auto print = [&](std::string_view mark, std::string_view feature, std::string_view here,
                         std::string_view instead) {
    fmt::print("{:<4}{:<{}}  {:<{}}  {}\n", mark, feature, feature_width, here, here_width, instead);
  };
  print("", "feature", "value", "fallback");
  std::size_t failures = 0;
  for (const io::Capability& row : rows) {
    print(row.good ? "ok" : "--", row.feature, row.here, row.instead);
    if (!row.remedy.empty()) fmt::print("      fix: {}\n", row.remedy);
    failures += row.good ? 0 : 1;
  }
  fmt::print("{} of {} checks passed\n", rows.size() - failures, rows.size());
  return ExitCode::success;
}

}  // namespace

void add_doctor(cli::Command parent) {
  auto options = std::make_shared<DoctorOptions>();
  cli::Command command = parent.add("doctor", "Check the host configuration and suggest improvements",
                                    [options] { return doctor_command(*options); });
  command.text("--data", &options->data, "Check the disk of this directory (default: the current directory)");
  command.json_flag(&options->json);
}

}  // namespace lockstep
