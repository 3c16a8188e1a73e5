// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>
#include <fmt/format.h>

#include "base/testing/results.hpp"
#include "replay/core/hash_compare.hpp"

namespace lockstep::hash_compare_test {

Checkpoint at(std::uint64_t batch, std::uint64_t root) {
  return {batch, batch * 10, 5, {root, 1}, {2, 2}, {batch, 3}};
}
HashSource source(std::string name, std::vector<Checkpoint> checkpoints) {
  return {std::move(name), std::move(checkpoints), {}, {}};
}
HashSource silent(std::string name) {
  return {std::move(name), {}, {}, Error{ErrorCode::incomplete, "no answer in 2 ms"}};
}

HashSource of(HashSource source, const HashOrigin& origin) {
  source.origin = origin;
  return source;
}

TEST_CASE("a hash comparison with fewer than two nodes is reported as incomplete") {
  CHECK(compare_hashes({source("a", {at(1, 7)})}, {}).kind == HashVerdict::Kind::incomplete);
  CHECK(compare_hashes({source("a", {at(1, 7)})}, 1).kind == HashVerdict::Kind::incomplete);
  CHECK(compare_hashes({}, {}).kind == HashVerdict::Kind::incomplete);
}

TEST_CASE("hashes from different clusters, programs or genesis records are reported as incompatible") {
  const HashOrigin one{{1, 2}, 3, {4, 5}};
  const auto verdict_of = [&](const HashOrigin& other, std::uint64_t root) {
    return compare_hashes({of(source("a", {at(1, 7)}), one), silent("b"), of(source("c", {at(1, root)}), other)}, {});
  };
  for (const std::uint64_t root : {std::uint64_t{7}, std::uint64_t{8}}) {
    CHECK(verdict_of({{9, 2}, 3, {4, 5}}, root).kind == HashVerdict::Kind::incompatible);
    CHECK(verdict_of({{9, 2}, 3, {4, 5}}, root).reason.contains("a and c have unrelated journals: cluster"));
    CHECK(verdict_of({{1, 2}, 9, {9, 5}}, root).kind == HashVerdict::Kind::incompatible);
    CHECK(verdict_of({{1, 2}, 9, {9, 5}}, root).reason.contains("program"));
    CHECK(verdict_of({{1, 2}, 3, {9, 5}}, root).kind == HashVerdict::Kind::incompatible);
    CHECK(verdict_of({{1, 2}, 3, {9, 5}}, root).reason.contains("genesis"));
  }
  CHECK(compare_hashes({of(source("a", {at(1, 7)}), one), of(silent("b"), {{9, 2}, 0, {}})}, {}).kind ==
        HashVerdict::Kind::incompatible);
}

TEST_CASE("hashes from the same cluster are comparable if the genesis records match or one is unknown") {
  const HashOrigin one{{1, 2}, 3, {4, 5}};
  const auto a = of(source("a", {at(1, 7)}), one);
  CHECK(compare_hashes({a, of(source("b", {at(1, 7)}), one)}, {}).kind == HashVerdict::Kind::equal);
  CHECK(compare_hashes({a, of(source("b", {at(1, 8)}), one)}, {}).kind == HashVerdict::Kind::diverged);
  CHECK(compare_hashes({a, of(silent("b"), {{1, 2}, 0, {}})}, {}).kind == HashVerdict::Kind::incomplete);
}

TEST_CASE("nodes are compared at the latest batch that all of them have hashed") {
  const auto verdict =
      compare_hashes({source("a", {at(1, 7), at(2, 8), at(3, 9)}), source("b", {at(1, 7), at(2, 8)})}, {});
  CHECK(verdict.kind == HashVerdict::Kind::equal);
  CHECK(verdict.batch == 2);
}

TEST_CASE("a divergence reports the last equal batch, the first different batch and which nodes agree") {
  const auto verdict =
      compare_hashes({source("a", {at(1, 7), at(2, 99), at(3, 98)}), source("b", {at(1, 7), at(2, 8), at(3, 9)}),
                      source("c", {at(1, 7), at(2, 8), at(3, 9)})},
                     {});
  CHECK(verdict.kind == HashVerdict::Kind::diverged);
  CHECK(verdict.last_equal_batch == 1);
  CHECK(verdict.first_different_batch == 2);
  CHECK(verdict.group == std::vector<std::size_t>{1, 0, 0});
}

TEST_CASE("an earlier mismatch is a divergence even if later hashes match") {
  const auto verdict = compare_hashes({source("a", {at(1, 5), at(2, 8)}), source("b", {at(1, 6), at(2, 8)})}, {});
  CHECK(verdict.kind == HashVerdict::Kind::diverged);
  CHECK(verdict.first_different_batch == 1);
}

TEST_CASE("a corrupt hash log makes the result incomplete unless a mismatch is found") {
  HashSource corrupt = source("b", {at(1, 7)});
  corrupt.lost = "b/hashlog: its last 128 bytes are damaged";
  const auto verdict = compare_hashes({source("a", {at(1, 7), at(2, 8)}), corrupt}, {});
  CHECK(verdict.kind == HashVerdict::Kind::incomplete);
  CHECK(verdict.reason == corrupt.lost);
  CHECK(verdict.batch == 1);
  CHECK(compare_hashes({source("a", {at(1, 7), at(2, 8)}), corrupt}, 1).kind == HashVerdict::Kind::equal);
  CHECK(compare_hashes({source("a", {at(1, 6), at(2, 8)}), corrupt}, {}).kind == HashVerdict::Kind::diverged);
}

TEST_CASE("a hash comparison is reported as incomplete if a node is unreachable") {
  const auto verdict = compare_hashes({source("a", {at(1, 7)}), source("b", {at(1, 7)}), silent("c")}, {});
  CHECK(verdict.kind == HashVerdict::Kind::incomplete);
  CHECK(verdict.reason == "c: no answer in 2 ms");
  CHECK(verdict.batch == 1);
  CHECK(compare_hashes({silent("c")}, {}).kind == HashVerdict::Kind::incomplete);
}

TEST_CASE("a hash mismatch between two nodes is reported even if a third is unreachable") {
  const auto verdict = compare_hashes({source("a", {at(1, 7)}), source("b", {at(1, 8)}), silent("c")}, {});
  CHECK(verdict.kind == HashVerdict::Kind::diverged);
}

TEST_CASE("a hash comparison is reported as incomplete if no batch was hashed by every node") {
  CHECK(compare_hashes({source("a", {at(1, 7)}), source("b", {at(2, 7)})}, {}).kind == HashVerdict::Kind::incomplete);
  CHECK(compare_hashes({source("a", {}), source("b", {})}, {}).kind == HashVerdict::Kind::incomplete);
  CHECK(compare_hashes({source("a", {at(1, 7)}), source("b", {at(1, 7)})}, 5).kind == HashVerdict::Kind::incomplete);
}

TEST_CASE("states are reported as different if one node hashed a batch that another passed without hashing") {
  const auto verdict =
      compare_hashes({source("a", {at(1, 7), at(4, 8), at(9, 9)}), source("b", {at(1, 7), at(5, 8), at(9, 9)})}, {});
  CHECK(verdict.kind == HashVerdict::Kind::diverged);
  CHECK(verdict.last_equal_batch == 1);
  CHECK(verdict.first_different_batch == 4);
  CHECK(compare_hashes({source("a", {at(2, 7), at(4, 8)}), source("b", {at(1, 7), at(5, 8)})}, {}).kind ==
        HashVerdict::Kind::diverged);
}

TEST_CASE("an extra hash taken at shutdown, or missing older hashes, do not count as divergence") {
  HashSource stopped = source("stopped", {at(1, 7), at(3, 8), at(4, 9)});
  stopped.closing = {3};
  CHECK(compare_hashes({stopped, source("b", {at(1, 7), at(4, 9)})}, {}).kind == HashVerdict::Kind::equal);
  CHECK(compare_hashes({source("short", {at(3, 8), at(4, 9)}), source("long", {at(1, 7), at(3, 8), at(4, 9)})}, {})
            .kind == HashVerdict::Kind::equal);
}

Checkpoint checkpoint(std::uint64_t batch, std::uint64_t root) {
  return {batch, batch * 10, -5, {root, 1}, {2, 2}, {batch, 3}};
}

TEST_CASE("a /hash response round-trips and malformed input is rejected") {
  const HashResponse page{{{5, 6}, ~0ULL, {7, 8}}, {checkpoint(1, 7), checkpoint(4, ~0ULL)}};
  const auto read = must(decode_hash_response(encode_hash_response(page)));
  CHECK(read.origin == page.origin);
  CHECK(read.checkpoints == page.checkpoints);
  const std::string origin =
      R"("cluster":"00000000000000000000000000000001","application":1,"genesis":"00000000000000000000000000000001",)";
  const auto whole = [&](const std::string& schema, const std::string& of, const std::string& checkpoints) {
    return fmt::format(R"({{"schema":"{}",{}"checkpoints":[{}]}})", schema, of, checkpoints);
  };
  CHECK(decode_hash_response(whole("lockstep.hash/2", origin, "")).has_value());
  for (const std::string& bad :
       {std::string(), std::string("{}"), std::string("[]"), whole("lockstep.hash/9", origin, ""),
        whole("lockstep.hash/2", "", ""), whole("lockstep.hash/2", origin, R"({"batch":1})"),
        whole("lockstep.hash/2", origin, R"({"batch":1,"seq":1,"time_ns":1,"root":"xyz","effects":"","chain":""})")})
    CHECK_FALSE(decode_hash_response(bad).has_value());
}

}  // namespace lockstep::hash_compare_test
