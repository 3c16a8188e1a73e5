// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/doctor/host_report.hpp"

#include <doctest/doctest.h>

#include <algorithm>

#include "runtime/io/text_files.hpp"

namespace lockstep::host_report_test {

using namespace lockstep::io;

TEST_CASE("every doctor check reports a value, and a failed check also reports its consequence and a fix") {
  const auto rows = probe_host("no/such/directory/yet");
  CHECK(rows.size() >= 10);
  for (const Capability& row : rows) {
    CAPTURE(row.feature);
    CHECK(!row.here.empty());
    CHECK((row.good || (!row.instead.empty() && !row.remedy.empty())));
    MESSAGE(row.feature << " | " << row.here << " | " << row.instead << " | " << row.remedy);
  }
  const auto names_disk = [](const Capability& row) { return row.feature.find("O_DIRECT") != std::string::npos; };
  CHECK(std::ranges::any_of(rows, names_disk));
  const auto reports_missing = [](const Capability& row) {
    return row.here == "not found" && row.remedy.find("no/such/directory/yet does not exist") != std::string::npos;
  };
  CHECK(std::ranges::any_of(rows, reports_missing));
  CHECK_FALSE(std::ranges::any_of(probe_host("."), reports_missing));
}

TEST_CASE("/proc readers return nullopt for missing files and fields") {
  CHECK(status_field("Pid").value() > 0);
  CHECK(!status_field("NoSuchField"));
  CHECK(!number_in("/proc/self/no_such_file"));
  CHECK(!number_in("/proc/self/status"));
}

}  // namespace lockstep::host_report_test
