services:
  wordpress:
    image: wordpress:6
    restart: always
    ports:
      - "8001:80"
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_USER: blog
      WORDPRESS_DB_PASSWORD: secret
      WORDPRESS_DB_NAME: blog
      TZ: ${TZ:-UTC}
    depends_on:
      - db
  db:
    image: mariadb:10
    restart: always
    environment:
      MARIADB_ROOT_PASSWORD: root-secret
      MARIADB_DATABASE: blog
      MARIADB_USER: blog
      MARIADB_PASSWORD: secret
    volumes:
      - blog_db:/var/lib/mysql

volumes:
  blog_db:
