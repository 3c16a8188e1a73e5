// SPDX-License-Identifier: Apache-2.0
#include "replay/lint/executable.hpp"

#include <fcntl.h>
#include <gelf.h>
#include <sys/auxv.h>

#include <cerrno>
#include <memory>

#include "base/aligned_buffer.hpp"
#include "base/descriptor.hpp"
#include "base/system_error.hpp"

namespace lockstep::lint {
namespace {

GElf_Shdr section_header(Elf_Scn* section) {
  GElf_Shdr header{};
  gelf_getshdr(section, &header);
  return header;
}

/// Returns a name from a string table, without a symbol version.
std::string elf_name(Elf* file, std::size_t table, std::size_t offset) {
  const char* const text = elf_strptr(file, table, offset);
  const std::string_view name = text != nullptr ? text : "";
  return std::string(name.substr(0, name.find('@')));
}

SectionKind section_kind(std::string_view name, std::uint64_t flags) {
  if (name.starts_with(".plt")) return SectionKind::import_stubs;
  if ((flags & SHF_EXECINSTR) != 0) return SectionKind::code;
  const bool only_linker_writes = name.contains(".rel.ro") || name.starts_with(".got");
  return (flags & SHF_WRITE) != 0 && !only_linker_writes ? SectionKind::writable : SectionKind::constant;
}

std::uint64_t thread_storage_bytes(Elf* file) {
  GElf_Phdr segment;
  for (int i = 0; gelf_getphdr(file, i, &segment) != nullptr; ++i) {
    if (segment.p_type == PT_TLS) return round_up(segment.p_vaddr + segment.p_memsz, segment.p_align) - segment.p_vaddr;
  }
  return 0;
}

void read_symbols(Elf* file, Elf_Scn* table, Executable& program) {
  GElf_Sym symbol;
  for (int i = 0; gelf_getsym(elf_getdata(table, nullptr), i, &symbol) != nullptr; ++i) {
    if (symbol.st_size == 0 || symbol.st_shndx == SHN_UNDEF) continue;
    const bool is_thread_local = GELF_ST_TYPE(symbol.st_info) == STT_TLS;
    const std::uintptr_t begin = symbol.st_value + (is_thread_local ? -thread_storage_bytes(file) : program.bias);
    const Extent* const section = extent_at(program.sections, begin);
    program.symbols.emplace(begin, Extent{elf_name(file, section_header(table).sh_link, symbol.st_name), begin,
                                          symbol.st_size, section != nullptr ? section->kind : SectionKind::writable});
  }
}

void read_imports(Elf* file, Elf_Scn* relocations, Executable& program) {
  Elf_Scn* const table = elf_getscn(file, section_header(relocations).sh_link);
  GElf_Rela relocation;
  for (int i = 0; gelf_getrela(elf_getdata(relocations, nullptr), i, &relocation) != nullptr; ++i) {
    GElf_Sym symbol{};
    gelf_getsym(elf_getdata(table, nullptr), static_cast<int>(GELF_R_SYM(relocation.r_info)), &symbol);
    if (symbol.st_name != 0)
      program.imports[relocation.r_offset + program.bias] =
          elf_name(file, section_header(table).sh_link, symbol.st_name);
  }
}

}  // namespace

const Extent* extent_at(const Extents& extents, std::uintptr_t address) {
  const auto next = extents.upper_bound(address);
  if (next == extents.begin()) return nullptr;
  const Extent& extent = std::prev(next)->second;
  return address - extent.begin < extent.bytes ? &extent : nullptr;
}

Result<Executable> read_executable() {
  const Descriptor descriptor(open("/proc/self/exe", O_RDONLY | O_CLOEXEC));
  if (!descriptor.is_open()) return system_failure("open", "/proc/self/exe", errno);
  elf_version(EV_CURRENT);
  const std::unique_ptr<Elf, int (*)(Elf*)> file(elf_begin(descriptor.get(), ELF_C_READ_MMAP, nullptr), elf_end);
  GElf_Ehdr elf;
  if (gelf_getehdr(file.get(), &elf) == nullptr || elf.e_machine != EM_X86_64)
    return fail(ErrorCode::incomplete, "lint reads only x86-64 code; run it with an x86-64 build of this program");
  Executable program;
  program.bias = getauxval(AT_ENTRY) - elf.e_entry;
  for (Elf_Scn* section = nullptr; (section = elf_nextscn(file.get(), section)) != nullptr;) {
    const GElf_Shdr header = section_header(section);
    if ((header.sh_flags & (SHF_ALLOC | SHF_TLS)) != SHF_ALLOC || header.sh_size == 0) continue;
    const std::string name = elf_name(file.get(), elf.e_shstrndx, header.sh_name);
    const std::uintptr_t begin = header.sh_addr + program.bias;
    program.sections[begin] = {name, begin, header.sh_size, section_kind(name, header.sh_flags)};
    if (header.sh_type == SHT_RELA) read_imports(file.get(), section, program);
  }
  for (Elf_Scn* section = nullptr; (section = elf_nextscn(file.get(), section)) != nullptr;) {
    const GElf_Word type = section_header(section).sh_type;
    if (type == SHT_SYMTAB || type == SHT_DYNSYM) read_symbols(file.get(), section, program);
  }
  return program;
}

}  // namespace lockstep::lint
