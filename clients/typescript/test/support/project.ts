// A project of a user, outside of the repository.

import { mkdtemp, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { run } from "./cluster.ts";

/** The folder of the package. */
export const PACKAGE = join(import.meta.dirname, "../..");
export const COMPILER = join(PACKAGE, "node_modules", ".bin", "tsc");
const STRICT = ["--strict", "--target", "es2026", "--module", "nodenext", "--lib", "es2026,dom"];

export class Project {
  readonly folder: string;

  private constructor(folder: string) {
    this.folder = folder;
  }

  /** Makes a project that has installed the package from a folder, an archive or a git address. */
  static async with(source: string): Promise<Project> {
    const project = new Project(await mkdtemp(join(tmpdir(), "shop-")));
    await project.write("package.json", '{ "type": "module", "private": true }');
    await run("npm", ["install", "--offline", `starling@${source}`], { cwd: project.folder });
    return project;
  }

  /** Adds one of the package's development dependencies. */
  async link(name: string): Promise<void> {
    await symlink(join(PACKAGE, "node_modules", name), join(this.folder, "node_modules", name));
  }

  async write(file: string, text: string): Promise<void> {
    await writeFile(join(this.folder, file), text);
  }

  /** Compiles a program. Throws what the compiler says if it is wrong. */
  async check(file: string, text: string): Promise<void> {
    await this.write(file, text);
    await run(COMPILER, [...STRICT, file], { cwd: this.folder }).catch(({ stdout }) => {
      throw new Error(stdout);
    });
  }

  /** Runs a program, and returns what it prints. A `.ts` is compiled first. */
  async run(file: string, text: string): Promise<string> {
    if (file.endsWith(".ts")) await this.check(file, text);
    else await this.write(file, text);
    const { stdout } = await run("node", [file.replace(/\.ts$/, ".js")], { cwd: this.folder });
    return stdout;
  }

  async remove(): Promise<void> {
    await rm(this.folder, { recursive: true });
  }
}

/** Makes the archive that `npm pack` makes, in a folder. Returns its path. */
export async function pack(folder: string, into: string): Promise<string> {
  const { stdout } = await run("npm", ["pack", "--silent", "--pack-destination", into], {
    cwd: folder,
  });
  return join(into, stdout.trim());
}

/** A file of the package. */
export function read(file: string): Promise<string> {
  return readFile(join(PACKAGE, file), "utf8");
}
