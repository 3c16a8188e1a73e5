// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/imports.hpp"

#include <dlfcn.h>
#include <link.h>
#include <sys/auxv.h>
#include <sys/mman.h>

#include <algorithm>
#include <cstdint>
#include <cstring>

namespace lockstep {
namespace {

class LoadedObject {
 public:
  explicit LoadedObject(const dl_phdr_info& info) : base_(info.dlpi_addr) {
    for (const Elf64_Phdr& segment : std::span(info.dlpi_phdr, info.dlpi_phnum)) {
      const std::uintptr_t start = base_ + segment.p_vaddr;
      if (segment.p_type == PT_DYNAMIC) dynamic_ = reinterpret_cast<const Elf64_Dyn*>(start);
      if (segment.p_type != PT_GNU_RELRO) continue;
      read_only_begin_ = page_of(start);
      read_only_end_ = page_of(start + segment.p_memsz);
    }
  }

  /// Redirects the matching entries of one relocation table. `table` and `table_bytes` are the dynamic tags (DT_*) that
  /// give the table's address and size.
  [[nodiscard]] bool redirect(int table, int table_bytes, std::span<const Redirection> redirections) const {
    const auto* const symbols = pointer<Elf64_Sym>(DT_SYMTAB);
    const char* const names = pointer<char>(DT_STRTAB);
    for (const Elf64_Rela& slot : std::span(pointer<Elf64_Rela>(table), value(table_bytes) / sizeof(Elf64_Rela))) {
      if (slot.r_addend != 0) continue;
      const char* const name = names + symbols[ELF64_R_SYM(slot.r_info)].st_name;
      for (const auto& [symbol, replacement] : redirections)
        if (std::strcmp(name, symbol) == 0 && !store(base_ + slot.r_offset, replacement)) return false;
    }
    return true;
  }

  /// Appends the undefined symbols of one relocation table.
  void list_imports(int table, int table_bytes, std::vector<std::string_view>& imports) const {
    const auto* const symbols = pointer<Elf64_Sym>(DT_SYMTAB);
    const char* const names = pointer<char>(DT_STRTAB);
    for (const Elf64_Rela& slot : std::span(pointer<Elf64_Rela>(table), value(table_bytes) / sizeof(Elf64_Rela))) {
      const Elf64_Sym& symbol = symbols[ELF64_R_SYM(slot.r_info)];
      if (symbol.st_name != 0 && symbol.st_shndx == SHN_UNDEF) imports.emplace_back(names + symbol.st_name);
    }
  }

 private:
  static std::uintptr_t page_of(std::uintptr_t address) { return address & ~(getauxval(AT_PAGESZ) - 1); }

  [[nodiscard]] std::uintptr_t value(int tag) const {
    for (const Elf64_Dyn* entry = dynamic_; entry != nullptr && entry->d_tag != DT_NULL; ++entry)
      if (entry->d_tag == tag) return entry->d_un.d_val;
    return 0;
  }

  /// Returns the address that the ELF dynamic section stores under `tag`. The loader normally adds the object's base
  /// address to the entry. If the section is read-only, the loader cannot, so this function adds it.
  template <class T>
  [[nodiscard]] const T* pointer(int tag) const {
    return reinterpret_cast<const T*>(value(tag) < base_ ? base_ + value(tag) : value(tag));
  }

  [[nodiscard]] bool store(std::uintptr_t slot, void* function) const {
    const bool is_read_only = slot >= read_only_begin_ && slot < read_only_end_;
    void* const page = reinterpret_cast<void*>(page_of(slot));
    if (is_read_only && mprotect(page, 1, PROT_READ | PROT_WRITE) != 0) return false;
    __atomic_store_n(reinterpret_cast<void**>(slot), function, __ATOMIC_RELEASE);
    return !is_read_only || mprotect(page, 1, PROT_READ) == 0;
  }

  std::uintptr_t base_;
  const Elf64_Dyn* dynamic_ = nullptr;
  std::uintptr_t read_only_begin_ = 0;
  std::uintptr_t read_only_end_ = 0;
};

const void* object_containing(const void* address) {
  Dl_info info{};
  return dladdr(address, &info) != 0 ? info.dli_fbase : nullptr;
}

}  // namespace

void* find_import(const char* symbol) {
  static const void* const executable = object_containing(reinterpret_cast<const void*>(getauxval(AT_ENTRY)));
  void* const function = dlsym(RTLD_DEFAULT, symbol);
  return object_containing(function) == executable ? nullptr : function;
}

std::vector<std::string_view> imported_symbols(std::span<const std::string_view> omitted_libraries) {
  struct Search {
    std::span<const std::string_view> omitted_libraries;
    std::vector<std::string_view> imports;
  } search{omitted_libraries, {}};
  const auto visit = [](dl_phdr_info* info, std::size_t, void* argument) {
    auto& [omitted, imports] = *static_cast<Search*>(argument);
    const std::string_view path = info->dlpi_name;
    if (std::ranges::any_of(omitted, [path](std::string_view name) { return path.contains(name); })) return 0;
    const LoadedObject object(*info);
    object.list_imports(DT_RELA, DT_RELASZ, imports);
    object.list_imports(DT_JMPREL, DT_PLTRELSZ, imports);
    return 0;
  };
  dl_iterate_phdr(visit, &search);
  return search.imports;
}

bool redirect_imports(std::span<const Redirection> redirections) {
  const auto visit = [](dl_phdr_info* info, std::size_t, void* argument) {
    const auto& wanted = *static_cast<const std::span<const Redirection>*>(argument);
    const LoadedObject object(*info);
    return object.redirect(DT_RELA, DT_RELASZ, wanted) && object.redirect(DT_JMPREL, DT_PLTRELSZ, wanted) ? 0 : 1;
  };
  return dl_iterate_phdr(visit, &redirections) == 0;
}

bool wrap_imports(std::initializer_list<Redirection> wrappers) {
  return std::ranges::all_of(wrappers, &Redirection::replacement) && redirect_imports(wrappers);
}

}  // namespace lockstep
