// SPDX-License-Identifier: Apache-2.0
/// Usage: sample_journal DIR. Writes the bank journal of docs/guides/debugging.md, with fixed timestamps and batches.

#include <fmt/format.h>

#include "bank.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/testing/journal_directory.hpp"

namespace {

using namespace lockstep;

constexpr std::int64_t second_ns = 1'000'000'000;

struct SampleJournal {
  const Application& program = application<bank::Branch>();
  std::int64_t now_ns = 1'767'780'000 * second_ns;  // 2026-01-07T10:00:00Z
  MemoryJournal journal{Genesis({.checkpoint_interval = 4}, program.digest()), program.schema_id(), now_ns};
  std::uint64_t session = journal.add_session_open(1, RouteId{1}, now_ns);
  std::uint64_t requests = 0;
  MessageBuilder builder{4096};

  template <class M, class... Fields>
  void request(std::uint64_t account, Fields... fields) {
    now_ns += second_ns;
    journal.add({ref<bank::Branch>(account % bank::branches).address(), message_id<M>, Requester::of_session(session),
                 ++requests},
                builder.encode<M>(account, fields...), now_ns);
  }
  void seal() { journal.seal(now_ns); }
};

}  // namespace

int main(int argc, char** argv) {
  if (argc != 2) return 2;
  SampleJournal sample;
  sample.request<bank::Deposit>(19, 100'000);
  sample.request<bank::Deposit>(20, 50'000);
  sample.seal();
  sample.request<bank::Transfer>(20, 19U, 2'500);
  sample.request<bank::Withdraw>(19, 500);
  sample.seal();
  sample.now_ns += 86'400 * second_ns;
  sample.seal();
  sample.request<bank::Withdraw>(19, 999'999);
  sample.seal();
  sample.request<bank::Deposit>(35, 700);
  sample.seal();
  PosixDisk disk;
  const auto written = testing::write_data_directory(disk, argv[1], sample.program, sample.journal, {2});
  if (!written) fmt::print(stderr, "{}\n", written.error().message);
  return written ? 0 : 1;
}
