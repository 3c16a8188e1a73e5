// SPDX-License-Identifier: Apache-2.0
#include "server/startup/cluster_services.hpp"

#include <doctest/doctest.h>
#include <sys/stat.h>

#include <deque>
#include <fstream>

#include "base/testing/results.hpp"
#include "cluster/log_entry.hpp"
#include "journal/testing/batches.hpp"
#include "journal/testing/memory_disk.hpp"
#include "journal/testing/scratch_directory.hpp"

namespace lockstep::cluster_services_test {

using namespace lockstep::cluster;

TEST_CASE("parse_members accepts only valid member lists") {
  const auto members = must(parse_members("1=10.0.0.1:7100 2=10.0.0.2:7100  63=[::1]:7"));
  REQUIRE(members.size() == 3);
  CHECK(members[1] == consensus::Member{2, "10.0.0.2:7100", consensus::MemberRole::voter});
  CHECK(members[2].address == "[::1]:7");
  for (const char* wrong : {"", "1", "x=10.0.0.1:7", "1=10.0.0.1", "1=10.0.0.1:7 1=10.0.0.2:7",
                            "1=10.0.0.1:7 2=10.0.0.1:7", "0=10.0.0.1:7", "1=0.0.0.0:7", "1=[::]:7", "1=a:7,2=b:7"}) {
    CAPTURE(wrong);
    check_error(parse_members(wrong), ErrorCode::usage);
  }
}

TEST_CASE("cluster settings are validated") {
  const ScratchDirectory scratch;
  NodeConfig config;
  config.data = "/data";
  CHECK(validate(config));
  config.cluster_node = 2;
  CHECK(validate(config).error().message.find("key_file") != std::string::npos);
  config.cluster_name = "test";
  config.cluster_members = "1=127.0.0.1:7100 3=127.0.0.1:7101";
  config.cluster_key = scratch.file("key");
  std::ofstream(config.cluster_key) << "sixteen bytes at least";
  ::chmod(config.cluster_key.c_str(), S_IRUSR | S_IWUSR);
  CHECK(validate(config));
  CHECK(ClusterServices::make(config).error().message.find("not listed in members") != std::string::npos);
  config.cluster_node = 3;
  CHECK(ClusterServices::make(config));
  config.cluster_certificate = scratch.file("member.pem");
  CHECK(validate(config).error().message.find("set all three, or none") != std::string::npos);
  config.cluster_certificate_key = config.cluster_authority = scratch.file("other.pem");
  CHECK(validate(config));
  CHECK(ClusterServices::make(config).error().message.find(config.cluster_authority) != std::string::npos);
  config.cluster_certificate = config.cluster_certificate_key = config.cluster_authority = "";
  config.cluster_bootstrap = config.cluster_join = true;
  CHECK(validate(config).error().message.find("mutually exclusive") != std::string::npos);
  config.cluster_bootstrap = config.cluster_join = false;
  config.durability = Durability::none;
  CHECK_FALSE(validate(config));
  config.durability = Durability::write;
  CHECK(validate(config));
  config.durability = Durability::fsync;
  config.perimeters = 2;
  CHECK(validate(config));
}

TEST_CASE("a member restores its log, vote and commit index from the journal") {
  MemoryDisk disk;
  BatchMaker maker(1);
  std::deque<OwnedBatch> batches;
  auto recovered = must(recover(disk, {.directory = "data", .cluster = true, .seed = 1}));
  auto opened = must(
      JournalWriter::open(disk, std::move(recovered), {.segment_bytes = 1 << 20, .max_batch_bytes = 64 << 10}, {}));
  JournalWriter& writer = *opened;
  std::int64_t now_ns = 0;
  const auto settle = [&] {
    for (int turn = 0; turn < 3000; ++turn) writer.poll(now_ns += 1000);
  };
  for (const std::uint64_t term : {1U, 2U, 2U}) {
    settle();
    batches.push_back(maker.make({100}));
    writer.append(batches.back().view(), term);
  }
  writer.set_commit_index(2);
  writer.maintenance().request_vote(4, stored_vote(3));
  settle();
  const auto log = must(read_stored_log(disk, "data", writer.hard_state(), std::nullopt));
  CHECK(log.commit_index == 2);
  CHECK(log.state.vote == consensus::HardVote{4, 3});
  REQUIRE(log.state.entries.size() == 3);
  CHECK(log.state.entries[0].term == 1);
  CHECK(log.state.entries[2] == entry_of(2, batches[2].view()).value());
}

}  // namespace lockstep::cluster_services_test
