// SPDX-License-Identifier: Apache-2.0
#include "server/boot_record.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <cstring>
#include <fstream>
#include <vector>

#include "journal/disk/posix_disk.hpp"
#include "journal/testing/golden.hpp"
#include "journal/testing/scratch_directory.hpp"

namespace lockstep::boot_record_test {

TEST_CASE("the boot record matches its golden file, and counts only during the boot that wrote it") {
  constexpr std::size_t boot_id_at = 12, boot_id_bytes = 36, boot_ns_at = 48;
  constexpr std::int64_t cluster_time_ns = 0x1122'3344'5566'7788, example_boot_ns = 0x0102;
  const ScratchDirectory directory;
  PosixDisk disk;
  SystemClock clock;
  const std::int64_t started_ns = clock.boot_ns();
  BootRecord(disk, directory.path(), clock).save(cluster_time_ns);
  const auto expected_time_ns = [&] { return BootRecord(disk, directory.path(), clock).expected_time_ns(); };
  CHECK(expected_time_ns().value_or(0) >= cluster_time_ns);

  std::vector<char> file(std::filesystem::file_size(directory.file("bootclock")));
  REQUIRE(std::ifstream(directory.file("bootclock")).read(file.data(), std::ssize(file)).good());
  REQUIRE(file.size() >= boot_ns_at + sizeof(std::int64_t));

  // Check the two fields that depend on the host, and replace them with fixed values.
  std::string boot_id;
  std::ifstream("/proc/sys/kernel/random/boot_id") >> boot_id;
  CHECK(std::string(&file[boot_id_at], boot_id_bytes) == boot_id);
  std::int64_t boot_ns = 0;
  std::memcpy(&boot_ns, &file[boot_ns_at], sizeof boot_ns);
  CHECK((boot_ns >= started_ns && boot_ns <= clock.boot_ns()));
  std::copy_n("01234567-89ab-cdef-0123-456789abcdef", boot_id_bytes, &file[boot_id_at]);
  std::memcpy(&file[boot_ns_at], &example_boot_ns, sizeof example_boot_ns);
  const auto bytes = std::as_bytes(std::span(file));
  CHECK(dump(bytes) == golden("server/golden/bootclock.hex", bytes));

  std::ofstream(directory.file("bootclock")).write(file.data(), std::ssize(file));
  CHECK_FALSE(expected_time_ns().has_value());
}

}  // namespace lockstep::boot_record_test
