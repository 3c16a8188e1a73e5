// SPDX-License-Identifier: Apache-2.0
#include "server/admin/audit_log.hpp"

#include <doctest/doctest.h>

#include <string>
#include <utility>
#include <vector>

namespace lockstep::audit_log_test {

using Lines = std::vector<std::string>;

constexpr OperatorName alice = *OperatorName::parse("alice");

struct Audit {
  /// Returns the new lines, after the period has ended if `waits` is set.
  Lines take(bool waits = false) {
    if (waits) clock.advance(AuditLog::period_ns);
    log.poll();
    return std::exchange(lines, {});
  }

  ManualClock clock;
  Lines lines;
  AuditLog log{clock, [this](AuditLog::Entry entry, const std::string& text) {
                 lines.push_back((entry == AuditLog::Entry::reserved ? "reserved: " : "") + text);
               }};
};

HttpRequest request(std::string method, std::string path, HttpParameters query = {}, std::string from = "192.0.2.7") {
  return {.method = std::move(method),
          .path = std::move(path),
          .query = std::move(query),
          .form = {},
          .address = std::move(from)};
}

TEST_CASE("every change is logged, and watching is not") {
  Audit audit;
  for (int i = 0; i < 100; ++i) {
    audit.log.note_allowed(alice, OperatorRole::change, request("POST", "/cluster/remove", {{"node", "2"}}));
    audit.log.note_allowed(alice, OperatorRole::watch, request("GET", "/status"));
  }
  CHECK(audit.take() == Lines(100, R"(reserved: operator alice at 192.0.2.7: "POST /cluster/remove?node=2")"));
}

TEST_CASE("a running backup is logged at once, and then once in each period") {
  Audit audit;
  const auto fetch = [&](int batch) {
    audit.log.note_allowed(alice, OperatorRole::backup,
                           request("GET", "/backup/log", {{"from", std::to_string(batch)}}));
  };
  const std::string line = R"(reserved: operator alice at 192.0.2.7: "GET /backup/log")";

  for (int batch = 0; batch <= 500; ++batch) fetch(batch);
  CHECK(audit.take() == Lines{line});
  CHECK(audit.take(true) == Lines{line + ", repeated 500 times"});
  CHECK(audit.take(true).empty());

  fetch(501);
  CHECK(audit.take() == Lines{line});
}

TEST_CASE("a read is a repetition only with the same operator, address and parameters") {
  Audit audit;
  const auto read = [&](const OperatorName& caller, const char* from, const char* query, const char* job) {
    audit.log.note_allowed(caller, OperatorRole::read,
                           request("GET", "/ui/api/sql", {{"query", query}, {"job", job}}, from));
    return audit.take().size();
  };
  CHECK(read(alice, "192.0.2.7", "a", "1") == 1);
  CHECK(read(alice, "192.0.2.7", "a", "2") == 0);
  CHECK(read(alice, "192.0.2.7", "b", "3") == 1);
  CHECK(read(alice, "192.0.2.8", "a", "4") == 1);
  CHECK(read(admin_operator.name, "192.0.2.7", "a", "5") == 1);
}

TEST_CASE("a flood of rejections has a bounded log, and hides no operator") {
  Audit audit;
  const std::uint64_t before = rejected_admin_tokens();
  for (int i = 0; i < 1000; ++i) audit.log.note_rejected({}, request("GET", std::string(30'000, '\n')), "unknown");
  const Lines lines = audit.take();
  CHECK(lines.size() == AuditLog::rejections_per_period);
  CHECK(lines.front().size() < 400);
  CHECK_FALSE(lines.front().contains('\n'));
  CHECK(rejected_admin_tokens() == before + 1000);

  audit.log.note_rejected(alice, request("POST", "/snapshot"), "no role");
  CHECK(audit.take() == Lines{R"(rejected the token of operator alice at 192.0.2.7: "POST /snapshot": no role)"});
  CHECK(audit.take(true) == Lines{"rejected 940 more tokens without logging the callers"});

  audit.log.note_rejected({}, request("GET", "/backup"), "unknown");
  CHECK(audit.take().size() == 1);
}

}  // namespace lockstep::audit_log_test
