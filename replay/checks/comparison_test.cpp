// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/comparison.hpp"

#include <doctest/doctest.h>

namespace lockstep::comparison_test {

using enum InvocationDifference::Ran;

std::vector<InvocationDifference> differences(const std::string& baseline, const std::string& other) {
  std::vector<InvocationDifference> found;
  REQUIRE(compare_batches(baseline, other, [&](InvocationDifference&& next) { found.push_back(next); }));
  return found;
}

std::string line(const std::string& id, const std::string& actor, const InvocationRecord& record = {}) {
  return id + '\t' + actor + "\trequest Do\t7\t0.0\t{}\t" + encode_results(record) + '\n';
}

TEST_CASE("an added or missing invocation does not make later invocations differ") {
  const auto found = differences(line("2.0.1", "a/1") + line("2.0.2", "a/2") + line("2.0.3", "a/2"),
                                 line("2.0.1", "a/3") + line("2.0.2", "a/1") + line("2.0.3", "a/2"));
  REQUIRE(found.size() == 2);
  CHECK((found[0].id.text() == "2.0.3" && found[0].ran == only_baseline));
  CHECK((found[1].actor == "a/3" && found[1].ran == only_other));
}

TEST_CASE("values are compared in full, and the text of a trap is not compared") {
  const auto with = [](const char* exact, const char* what) {
    return line(
        "2.0.1", "a/1",
        {.trap = TrapKind::exception, .changes = {{"list", {}, FieldValue{"[1, ...]", exact}}}, .trap_what = what});
  };
  CHECK(differences(with("[1,2]", "old text"), with("[1,2]", "new text")).empty());
  const auto found = differences(with("[1,2]", ""), with("[1,3]", ""));
  CHECK(found.at(0).results.at(0).other == "[1,3]");
}

InvocationDifference difference_of(const EffectRecord& ours, const EffectRecord& theirs) {
  return differences(line("2.0.1", "a/1", {.effects = {ours}}), line("2.0.1", "a/1", {.effects = {theirs}})).at(0);
}

TEST_CASE("a field that is added to a reply does not hide a changed value") {
  const auto reply = [](const char* json) { return EffectRecord{"reply", "", {"Balance", json}}; };
  const auto old = reply(R"({"memo": "\"1","cents": 90071992547409.921})");
  const auto added = difference_of(old, reply(R"({"memo": "\"1","cents": 90071992547409.921,"unit": "EUR"})"));
  const auto wrong = difference_of(old, reply(R"({"memo": "\"1","cents": 90071992547409.922,"unit": "EUR"})"));
  CHECK(added.results.at(0).counted_kind() == "added");
  CHECK(wrong.results.at(0).counted_kind() == "reply");
  DifferenceSelector selector(2);
  for (const InvocationDifference& each : {added, wrong})
    for (const bool is_listed : {true, true, false}) CHECK(selector.select(each) == is_listed);
}

TEST_CASE("the first difference in each field of the state is listed beyond the limit") {
  const auto writes = [](const char* path) {
    const InvocationRecord record{.changes = {{path, {}, FieldValue{"1", "1"}}}};
    return differences(line("2.0.1", "a/1"), line("2.0.1", "a/1", record)).at(0);
  };
  DifferenceSelector selector(1);
  CHECK(selector.select(writes("accounts[1].visits")));
  CHECK_FALSE(selector.select(writes("accounts[2].visits")));
  CHECK(selector.select(writes("accounts[2].cents")));
}

TEST_CASE("a changed refusal counts as a changed reply") {
  auto found = difference_of({"refuse", "", {"Overdrawn"}}, {"refuse", "", {"Frozen"}});
  found.keep_only_replies();
  CHECK(found.results.size() == 1);
}

TEST_CASE("a delivery that a link no longer accepts in full is named") {
  const auto receipt = [](const std::string& calls, const std::string& outcomes) {
    const std::string json = R"({"calls": {"number": )" + calls + R"(},"outcomes": {"number": )" + outcomes + "}}";
    return EffectRecord{"reply", "", {"lockstep.link.Receipt", json}};
  };
  const auto first_kind = [&](const EffectRecord& other) {
    auto found = difference_of(receipt("10", "10"), other);
    found.keep_only_replies();
    return found.results.at(0).kind;
  };
  CHECK(first_kind({"refuse", "", {"lockstep.link.Refused"}}) == "link");
  CHECK(first_kind(receipt("9", "10")) == "link");
  CHECK(first_kind(receipt("10", "9")) == "link");
  CHECK(first_kind(receipt("11", "10")) == "reply");
}

TEST_CASE("a malformed batch frame is an error") {
  CHECK_FALSE(compare_batches("", "2.0.1\ta/1\n", {}));
  CHECK_FALSE(compare_batches("", "2.0.1\ta/1\trequest Do\t7\t0.0\t{}\t[[1]]\n", {}));
}

}  // namespace lockstep::comparison_test
